//! Every login that works on a server with generated accounts also works after the move, unless the report had an error for it.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use quorate_tests::test_seed;
use quorate_types::SplitMix64;
use serde_json::Value;

use super::guide::{ADMIN_HOST, FIRST_DAY, HOSTS, Operator};
use super::journey::{move_the_data, start_old_server, steps};

const USERS: u64 = 60;
const DB1: &str = HOSTS[0];
/// The machines 10.21.0.4 and 10.21.0.5.
const APP_HOSTS: [&str; 2] = ["app1.example", "app2.example"];
const ACCOUNT_HOSTS: [&str; 12] = [
    "localhost",
    "localhost",
    "127.0.0.1",
    "10.21.0.1",
    "10.21.0.4",
    "10.21.0.5",
    "10.21.0.4/255.255.255.254",
    "10.21.0.0/30",
    "10.21.0.%",
    "app1.example",
    "%.example",
    "%",
];
/// What an account may have in addition, with `{a}` for its name.
const FEATURES: [&str; 9] = [
    "ALTER USER {a} IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD",
    "ALTER USER {a} REQUIRE SSL",
    "ALTER USER {a} REQUIRE X509",
    "ALTER USER {a} ACCOUNT LOCK",
    "CREATE TABLE gone (a INT); GRANT SELECT, INSERT ON gone TO {a}; DROP TABLE gone",
    "ALTER TABLE other ADD b INT; GRANT UPDATE (a, b) ON other TO {a}; ALTER TABLE other DROP b",
    "GRANT reader TO {a}; REVOKE SELECT ON t FROM {a}; SET DEFAULT ROLE reader TO {a}",
    "CREATE DEFINER={a} VIEW v{n} AS SELECT * FROM t",
    "GRANT EXECUTE ON PROCEDURE p TO {a} WITH GRANT OPTION",
];

fn generate_accounts(random: &mut SplitMix64) -> String {
    let mut sql = "CREATE DATABASE app; USE app; CREATE TABLE t (a INT PRIMARY KEY); CREATE TABLE other (a INT PRIMARY KEY); \
                   CREATE PROCEDURE p() DO 1; CREATE ROLE reader; GRANT SELECT ON t TO reader;\n"
        .to_owned();
    let mut number = 0;
    for user in 0..USERS {
        let count = 1 + random.below(3) / 2;
        let hosts =
            (0..count).map(|_| ACCOUNT_HOSTS[random.below(ACCOUNT_HOSTS.len() as u64) as usize]);
        for host in BTreeSet::from_iter(hosts) {
            let account = format!("u{user}@'{host}'");
            let _ = writeln!(
                sql,
                "CREATE USER {account} IDENTIFIED BY 'first'; GRANT SELECT ON t TO {account};"
            );
            for feature in FEATURES.iter().filter(|_| random.below(9) == 0) {
                number += 1;
                let _ = writeln!(
                    sql,
                    "{};",
                    feature
                        .replace("{a}", &account)
                        .replace("{n}", &number.to_string())
                );
            }
        }
    }
    sql
}

/// Returns a line `USER PASSWORD CLIENT ADDRESS` for each login that can read the table.
fn working_logins(operator: &Operator) -> BTreeSet<String> {
    let local = [(DB1, "-S/run/mysqld/mysqld.sock"), (DB1, "-h127.0.0.1")];
    let mut logins = BTreeSet::new();
    for (client, address) in local
        .into_iter()
        .chain(APP_HOSTS.map(|host| (host, "-hdb1.example")))
    {
        let script = format!(
            "for user in $(seq -f u%g 0 {}); do for password in first second; do
               if MYSQL_PWD=$password mysql --no-defaults {address} -u$user -e 'TABLE app.t' 2>/dev/null; then
                 echo $user $password {client} {address}
               fi
             done; done",
            USERS - 1
        );
        logins.extend(
            operator
                .network
                .run_on(client, &script)
                .lines()
                .map(str::to_owned),
        );
    }
    logins
}

/// Returns the generated users that the `problem` of a finding names.
fn named_users<'a>(findings: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
    let problems = findings.filter_map(|finding| finding["problem"].as_str());
    let names = problems.flat_map(|problem| problem.split('\''));
    let is_generated = |name: &&str| {
        name.strip_prefix('u')
            .is_some_and(|it| it.parse::<u64>().is_ok())
    };
    names.filter(is_generated).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_login_works_after_the_move_or_had_an_error() {
    let hosts = [
        DB1,
        HOSTS[1],
        HOSTS[2],
        APP_HOSTS[0],
        APP_HOSTS[1],
        ADMIN_HOST,
    ];
    let mut operator = Operator::boot("generated-accounts", &hosts).await;
    operator.follow(&steps(FIRST_DAY, "Install")).await;
    start_old_server(&operator);
    let sql = generate_accounts(&mut SplitMix64::new(test_seed(1)));
    let created = operator.network.run_with_input(DB1, "mysql -psecret", &sql);
    assert!(created.status.success(), "{created:?}");
    let before = working_logins(&operator);
    let json = |operator: &Operator, command: &str| -> Value {
        let output = operator
            .network
            .run_on(DB1, &format!("{command} --json || true"));
        serde_json::from_str(&output).expect(command)
    };
    let init = format!(
        "quorate init --hosts {} --from old.toml --out trial",
        HOSTS[..3].join(",")
    );
    let report = json(&operator, &init);
    let problems = report["source"]["problems"].as_array().unwrap().iter();
    let announced = named_users(problems.filter(|it| it["is_blocking"] == true));
    let is_expected = |login: &&String| {
        !announced
            .iter()
            .any(|user| login.starts_with(&format!("{user} ")))
    };
    let expected = BTreeSet::from_iter(before.iter().filter(is_expected).cloned());
    println!(
        "{sql}\n{} of {} logins must work; errors for {announced:?}",
        expected.len(),
        before.len()
    );
    assert!(expected.len() * 3 > before.len(), "{report:#}");

    move_the_data(&mut operator).await;
    for primary in [2, 1] {
        let switch = format!("quorate status --wait 5m; quorate switchover --to {primary}");
        operator.network.run_on(DB1, &switch);
        let lost = Vec::from_iter(expected.difference(&working_logins(&operator)).cloned());
        assert!(
            lost.is_empty(),
            "with node {primary} as the primary, these logins fail: {lost:#?}"
        );
    }
    let check = json(&operator, "sudo -u mysql quorate check");
    let findings = check["findings"].as_array().unwrap().iter();
    assert_eq!(
        named_users(findings.filter(|it| it["severity"] == "error")),
        announced,
        "{check:#}"
    );
    operator.finish();
}
