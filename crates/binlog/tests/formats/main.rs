//! Tests with recorded, generated and mutated binlogs, in one binary so that they are linked only once.

mod changed_keys;
mod cut;
mod cut_formats;
mod effects;
mod fuzz;
mod golden;
mod stream;
