//! The bank's clients. `tests/clients/bank/README.md` has their protocol.

use std::path::Path;
use std::process::Command;

use quorate_tests::{ClientScript, npm_install};

use crate::runtimes::{connector_j, django, doctrine, laravel, peewee, runtime, wordpress};

/// Each framework, its program, and its styles besides `sequential` and `autocommit`.
const FRAMEWORKS: &[(&str, &str, &[&str])] = &[
    ("knex", "bank.js", &["concurrent", "nested"]),
    (
        "sequelize",
        "bank.js",
        &["concurrent", "nested", "statement-retry"],
    ),
    ("typeorm", "bank.js", &["concurrent", "nested"]),
    ("mariadb", "bank.js", &["concurrent", "ping"]),
    ("laravel", "bank.php", &["nested", "worker", "attempts"]),
    ("doctrine", "bank_doctrine.php", &["nested"]),
    ("wordpress", "bank_wordpress.php", &[]),
    ("django", "bank.py", &["nested"]),
    ("sqlalchemy", "bank.py", &["nested"]),
    ("peewee", "bank.py", &["nested"]),
    ("rails", "bank.rb", &["nested"]),
    ("mariadb", "Bank.java", &["nested"]),
    ("mysql", "Bank.java", &["nested"]),
    ("go", "bank.go", &["concurrent"]),
];
const NODE_PACKAGES: [&str; 5] = [
    "knex@3.3.0",
    "sequelize@6.37.8",
    "typeorm@1.1.4",
    "mysql2@3.27.0",
    "mariadb@3.5.5",
];

/// One framework with one style of writing a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct BankCase {
    pub(super) framework: &'static str,
    pub(super) style: &'static str,
    program: &'static str,
}

impl BankCase {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        FRAMEWORKS.iter().flat_map(|(framework, program, styles)| {
            let styles = ["sequential", "autocommit"].iter().chain(*styles);
            styles.map(|style| Self {
                framework,
                style,
                program,
            })
        })
    }

    pub(super) fn is_autocommit(self) -> bool {
        self.style == "autocommit"
    }

    /// Returns the command that runs the case's program, and downloads what it needs.
    pub(super) async fn runtime(self) -> Command {
        match (self.program, self.framework) {
            ("bank.js", _) => node().await,
            ("bank.php", _) => laravel().await,
            ("bank_doctrine.php", _) => doctrine().await,
            ("bank_wordpress.php", _) => wordpress().await,
            ("bank.py", "django") => django().await,
            ("bank.py", "peewee") => peewee().await,
            ("bank.py", _) => runtime("python").await,
            ("bank.rb", _) => runtime("ruby").await,
            ("Bank.java", _) => connector_j().await,
            _ => runtime("go").await,
        }
    }

    pub(super) fn start(self, mut runtime: Command, port: u16, ca: &Path) -> ClientScript {
        let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/bank");
        runtime
            .arg(programs.join(self.program))
            .arg(port.to_string())
            .arg(ca);
        ClientScript::start(runtime.args([self.framework, self.style]))
    }
}

async fn node() -> Command {
    let mut dirs = Vec::new();
    for package in NODE_PACKAGES {
        dirs.push(npm_install(package).await.join("node_modules"));
    }
    let path = std::env::join_paths(dirs).expect("a directory's name contains a colon");
    let mut node = Command::new("node");
    node.env("NODE_PATH", path);
    node
}
