//! Related tables change online under writes, with MySQL's result and without a gap in enforcement.

use quorate_tests::ClusterOptions;

use super::tables::{
    BOTH_DIRECTIONS, CHILD_KEY, DELETE_FROM_PARENT, DELETE_FROM_TABLE, DELETE_OWN_PARENT, Layout,
    ORPHAN_IN_CHILD, ORPHAN_IN_TABLE, ORPHAN_OF_ITSELF, PARENT_KEY, Probe, TwinTables,
};
use super::workload::{DELETE_BOTTOM_UP, REPLACE_PARENT, Workload, Writes};
use super::{PendingAlter, TIMEOUT, start_cluster};

/// A family of related tables, and a change of `$t`.
struct Family {
    name: &'static str,
    layout: Layout,
    setup: &'static [&'static str],
    change: &'static str,
    writes: &'static [Writes],
    /// The violations that are rejected both before and after the change.
    probes: &'static [Probe],
}

/// The values that most families share.
const RESTRICTED: Family = Family {
    name: "child and parent",
    layout: Layout::OneSchema,
    setup: &[PARENT_KEY, CHILD_KEY],
    change: "MODIFY n BIGINT",
    writes: &[DELETE_BOTTOM_UP, REPLACE_PARENT],
    probes: BOTH_DIRECTIONS,
};

/// Writes that change `$t` only through a cascade from `$p`.
const CHANGE_PARENT: &[Writes] = &[
    &["DELETE FROM $p WHERE id = $old"],
    &["UPDATE $p SET id = -id WHERE id = $old"],
    &[
        "UPDATE $p SET id = -id WHERE id = $old",
        "DELETE FROM $p WHERE id = -$old",
    ],
];

const FAMILIES: &[Family] = &[
    RESTRICTED,
    Family {
        name: "three schemas",
        layout: Layout::ThreeSchemas,
        ..RESTRICTED
    },
    Family {
        name: "only a parent",
        setup: &[CHILD_KEY],
        probes: &[ORPHAN_IN_CHILD, DELETE_FROM_TABLE],
        ..RESTRICTED
    },
    Family {
        name: "only a child, whose implicit index the change replaces",
        setup: &[PARENT_KEY],
        change: "ADD UNIQUE pair (p_id, id)",
        probes: &[ORPHAN_IN_TABLE, DELETE_FROM_PARENT],
        ..RESTRICTED
    },
    Family {
        name: "gaps in the numbers of constraints, and indexes in mixed order",
        setup: &[
            "ALTER TABLE $t ADD INDEX first (n), ADD CONSTRAINT t_ibfk_7 FOREIGN KEY (up) REFERENCES $root (id)",
            "ALTER TABLE $t ADD INDEX middle (n, up)",
            "ALTER TABLE $t ADD CONSTRAINT t_ibfk_3 FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE NO ACTION \
             ON UPDATE RESTRICT",
            "ALTER TABLE $t ADD INDEX last (n, p_id)",
            "ALTER TABLE $c ADD CONSTRAINT c_ibfk_5 FOREIGN KEY (t_id) REFERENCES $t (id)",
        ],
        change: "ADD extra INT, ADD FOREIGN KEY (extra) REFERENCES p (id), ADD INDEX (n)",
        ..RESTRICTED
    },
    Family {
        name: "named constraints with explicit indexes, and a renamed column",
        setup: &[
            "ALTER TABLE $t ADD INDEX by_parent (p_id), ADD CONSTRAINT `to parent` FOREIGN KEY (p_id) \
             REFERENCES $p (id)",
            "ALTER TABLE $t ADD other INT, ADD CONSTRAINT to_root FOREIGN KEY by_root (other) REFERENCES $root (id)",
            "ALTER TABLE $c ADD CONSTRAINT to_table FOREIGN KEY (t_id) REFERENCES $t (id)",
        ],
        change: "RENAME COLUMN other TO renamed, ADD INDEX (n)",
        ..RESTRICTED
    },
    Family {
        name: "the change adds the first foreign key",
        layout: Layout::ThreeSchemas,
        setup: &[],
        change: "ADD CONSTRAINT added FOREIGN KEY (p_id) REFERENCES $p (id)",
        probes: &[],
        ..RESTRICTED
    },
    Family {
        name: "the change drops a foreign key",
        change: "DROP FOREIGN KEY t_ibfk_1, ADD INDEX (n)",
        probes: &[ORPHAN_IN_CHILD, DELETE_FROM_TABLE],
        ..RESTRICTED
    },
    Family {
        name: "self-reference, with children that are copied before their parents",
        setup: &["ALTER TABLE $t ADD FOREIGN KEY (up) REFERENCES $t (id)"],
        writes: &[
            &["INSERT INTO $t (id, up) SELECT -id, id FROM $t WHERE id = $old"],
            DELETE_BOTTOM_UP,
        ],
        probes: &[ORPHAN_OF_ITSELF, DELETE_OWN_PARENT],
        ..RESTRICTED
    },
    Family {
        name: "CASCADE, which continues into the child",
        layout: Layout::ThreeSchemas,
        setup: &[
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE CASCADE ON UPDATE CASCADE",
            "ALTER TABLE $c ADD FOREIGN KEY (t_id) REFERENCES $t (id) ON DELETE CASCADE",
        ],
        writes: CHANGE_PARENT,
        probes: &[ORPHAN_IN_TABLE, ORPHAN_IN_CHILD],
        ..RESTRICTED
    },
    Family {
        name: "SET NULL",
        setup: &[
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE SET NULL ON UPDATE SET NULL",
            CHILD_KEY,
        ],
        writes: CHANGE_PARENT,
        probes: &[ORPHAN_IN_TABLE, ORPHAN_IN_CHILD, DELETE_FROM_TABLE],
        ..RESTRICTED
    },
    Family {
        name: "a cascade into the parent that does not continue into the table",
        setup: &[
            "ALTER TABLE $p ADD FOREIGN KEY (root_id) REFERENCES $root (id) ON DELETE SET NULL",
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE CASCADE",
        ],
        writes: &[
            &["DELETE FROM $root WHERE id = $old"],
            &["DELETE FROM $p WHERE id = $old"],
        ],
        probes: &[ORPHAN_IN_TABLE],
        ..RESTRICTED
    },
    Family {
        name: "self-reference with SET NULL",
        setup: &[
            "UPDATE $t SET up = id - 1 WHERE id > 11",
            "ALTER TABLE $t ADD FOREIGN KEY (up) REFERENCES $t (id) ON DELETE SET NULL",
        ],
        // Every other row is left alone, so only the cascade changes it.
        writes: &[&["DELETE FROM $t WHERE id = $old"], &[]],
        probes: &[ORPHAN_OF_ITSELF],
        ..RESTRICTED
    },
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn related_tables_match_mysql_after_a_change_under_writes() {
    let (cluster, _certs) = start_cluster("alter-families", ClusterOptions::default()).await;
    for (number, family) in FAMILIES.iter().enumerate() {
        println!("family {number}: {}", family.name);
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut root = cluster.node(primary).root().await;
        let tables = TwinTables::create(&mut root, number, family.layout, family.setup).await;
        let port = cluster.node(primary).ports.read_write;
        let workload = Workload::start(port, &tables, family.writes, family.probes).await;

        let sql = cluster.connect(primary).await;
        let (alter, mut blocker) =
            PendingAlter::start_and_block_cutover(&cluster, sql, &tables.online, family.change)
                .await;
        // These rounds change rows that have already been copied.
        workload.wait_for_rounds(12).await;
        blocker.run_all(&["COMMIT"]).await;
        alter.assert_completes_online().await;
        workload.wait_for_rounds(6).await;
        workload.finish().await;

        tables.alter_plain(&mut root, family.change).await;
        tables.assert_equivalent(&cluster).await;
    }
    cluster.stop();
}
