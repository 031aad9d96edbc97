//! Checks that the committed Rust code matches the `.proto` files.

#[path = "../examples/generate.rs"]
mod generate;

use std::path::Path;

#[test]
fn generated_code_is_up_to_date() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let committed = std::fs::read_to_string(package.join(generate::GENERATED)).unwrap();
    let generated = generate::generate(package).unwrap();
    assert!(
        committed == generated,
        "proto/ was changed: cargo run -p quorate-wire --example generate"
    );
}
