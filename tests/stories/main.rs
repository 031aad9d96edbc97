//! The promises on real servers: each story starts what it needs, does something to it, and looks at what
//! became of it. One at a time: a cluster holds the machine's lock. The longer ones are in `tests/nightly`.

mod a_check_says_what_to_set;
mod a_crash_of_all_nodes_loses_nothing;
mod a_cut_off_primary_answers_nothing;
mod a_folder_that_is_not_the_members_is_refused;
mod a_killed_primary_is_replaced_and_returns;
mod a_server_moves_into_a_cluster_and_back;
mod a_switchover_under_load_pauses_writes_for_less_than_a_second;
mod a_write_through_any_node_reaches_every_server;
mod an_errant_replica_is_cloned_by_itself;
mod an_unacknowledged_tail_is_nowhere_after_a_rejoin;
mod doors_are_closed_to_strangers;
mod feed_real_consumers;
mod sigterm_hands_over;
