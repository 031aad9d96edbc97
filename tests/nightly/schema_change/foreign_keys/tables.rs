//! The related tables of a case, and their comparison with a twin that only MySQL has altered.
//!
//! SQL templates call the table under test `$t`, its parent `$p`, the parent's parent `$root`, and its child `$c`.

use quorate_tests::{Cluster, SqlClient, SqlError, assert_servers_equal};

use super::TIMEOUT;

/// The number of rows with which each table starts.
pub(super) const ROWS: u64 = 200;
/// The rows up to this id are left to the probes.
pub(super) const RESERVED_ROWS: u64 = 10;

pub(super) const PARENT_KEY: &str = "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id)";
pub(super) const CHILD_KEY: &str = "ALTER TABLE $c ADD FOREIGN KEY (t_id) REFERENCES $t (id)";

/// A write that violates a foreign key, and its error code.
pub(super) type Probe = (&'static str, u16);

pub(super) const ORPHAN_IN_TABLE: Probe = ("INSERT INTO $t (id, p_id) VALUES (-1, -1)", 1452);
pub(super) const ORPHAN_IN_CHILD: Probe = ("INSERT INTO $c (id, t_id) VALUES (-1, -1)", 1452);
pub(super) const ORPHAN_OF_ITSELF: Probe = ("INSERT INTO $t (id, up) VALUES (-2, -3)", 1452);
pub(super) const DELETE_FROM_PARENT: Probe = ("DELETE FROM $p WHERE id = 1", 1451);
pub(super) const DELETE_FROM_TABLE: Probe = ("DELETE FROM $t WHERE id = 2", 1451);
pub(super) const DELETE_OWN_PARENT: Probe = ("DELETE FROM $t WHERE id = 3", 1451);

/// The probes for a table with [`PARENT_KEY`] and [`CHILD_KEY`].
pub(super) const BOTH_DIRECTIONS: &[Probe] = &[
    ORPHAN_IN_TABLE,
    ORPHAN_IN_CHILD,
    DELETE_FROM_PARENT,
    DELETE_FROM_TABLE,
];

/// Creates the tables without foreign keys. A row refers to the rows with its own id. The exception is row 3 of `$t`,
/// to which only row 4 of `$t` refers.
const CREATE: &[&str] = &[
    "CREATE TABLE $root (id INT PRIMARY KEY)",
    "CREATE TABLE $p (id INT PRIMARY KEY, root_id INT)",
    "CREATE TABLE $t (id INT PRIMARY KEY, p_id INT, up INT, n INT) STATS_AUTO_RECALC=0",
    "CREATE TABLE $c (id INT PRIMARY KEY, t_id INT)",
    "INSERT INTO $root \
     WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < $rows) SELECT i FROM s",
    "INSERT INTO $p SELECT id, id FROM $root",
    "INSERT INTO $t SELECT id, id, IF(id = 4, 3, NULL), id FROM $root",
    "INSERT INTO $c SELECT id, id FROM $root WHERE id <> 3",
];

/// Makes `$t` count as large, with about 25 rows per chunk. Quorate takes both from InnoDB's persistent statistics.
const INFLATE_STATISTICS: &[&str] = &[
    "UPDATE mysql.innodb_table_stats SET n_rows = 64 * 25, clustered_index_size = 64 * 256 \
     WHERE CONCAT(database_name, '.', table_name) = '$t'",
    "FLUSH LOCAL TABLES $t",
];

/// Statements whose result depends on what `SHOW CREATE TABLE` does not print: an index that was created implicitly
/// for a foreign key disappears, and an unnamed foreign key gets the next number.
const LATER_STATEMENTS: &[&str] = &[
    "ALTER TABLE $t ADD INDEX later_parent (p_id, id), ADD INDEX later_up (up, id)",
    "ALTER TABLE $c ADD INDEX later (t_id, id)",
    "ALTER TABLE $t ADD later_id INT, ADD FOREIGN KEY (later_id) REFERENCES $root (id)",
];

/// Where the parents and the children of the table are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    OneSchema,
    ThreeSchemas,
}

/// The schemas of the four tables.
#[derive(Clone, Debug)]
pub(super) struct TableSet {
    /// The schema of `$t`, which is also a prefix of the other two.
    schema: String,
    parent_schema: String,
    child_schema: String,
}

impl TableSet {
    fn new(schema: String, layout: Layout) -> Self {
        let (parent_schema, child_schema) = match layout {
            Layout::OneSchema => (schema.clone(), schema.clone()),
            Layout::ThreeSchemas => (format!("{schema}_parents"), format!("{schema}_children")),
        };
        Self {
            schema,
            parent_schema,
            child_schema,
        }
    }

    /// Replaces the placeholders of an SQL template.
    pub(super) fn expand(&self, template: &str) -> String {
        template
            .replace("$rows", &ROWS.to_string())
            .replace("$root", &format!("{}.root", self.parent_schema))
            .replace("$p", &format!("{}.p", self.parent_schema))
            .replace("$t", &format!("{}.t", self.schema))
            .replace("$c", &format!("{}.c", self.child_schema))
    }

    pub(super) async fn run_all(&self, sql: &mut SqlClient, templates: &[&str]) {
        for template in templates {
            sql.run_all(&[&self.expand(template)]).await;
        }
    }

    async fn create(&self, root: &mut SqlClient, setup: &[&str]) {
        for schema in [&self.schema, &self.parent_schema, &self.child_schema] {
            let create = format!("CREATE DATABASE IF NOT EXISTS {schema}");
            let grant = format!("GRANT ALL ON {schema}.* TO app");
            root.run_all(&[&create, &grant]).await;
        }
        self.run_all(root, CREATE).await;
        self.run_all(root, setup).await;
    }

    /// Returns the definition of `table`, without the name of the schema, and its rows.
    async fn read(&self, sql: &mut SqlClient, table: &str) -> (String, Vec<Vec<String>>) {
        let show = self.expand(&format!("SHOW CREATE TABLE {table}"));
        let shown = sql.rows(&show).await.expect(&show);
        let select = self.expand(&format!("SELECT * FROM {table} ORDER BY 1"));
        let rows = sql.rows(&select).await.expect(&select);
        (shown[0][1].replace(&self.schema, ""), rows)
    }

    /// Returns the error code of a write, and rolls the write back.
    async fn try_write(&self, sql: &mut SqlClient, template: &str) -> Option<u16> {
        sql.run_all(&["BEGIN"]).await;
        let result = sql.run(&self.expand(template)).await;
        sql.run_all(&["ROLLBACK"]).await;
        match result {
            Ok(()) => None,
            Err(SqlError::Server { code, .. }) => Some(code),
            Err(lost) => panic!("{template}: {lost}"),
        }
    }
}

/// Two sets of tables that start out equal.
#[derive(Clone, Debug)]
pub(super) struct TwinTables {
    pub(super) online: TableSet,
    pub(super) plain: TableSet,
}

impl TwinTables {
    /// Creates both sets in new schemas that are named after `number`, and runs `setup` on them.
    pub(super) async fn create(
        root: &mut SqlClient,
        number: usize,
        layout: Layout,
        setup: &[&str],
    ) -> Self {
        let online = TableSet::new(format!("online{number}"), layout);
        let plain = TableSet::new(format!("plain{number}"), layout);
        online.create(root, setup).await;
        plain.create(root, setup).await;
        online.run_all(root, INFLATE_STATISTICS).await;
        Self { online, plain }
    }

    /// Runs statements on both sets. `root` bypasses the proxy, so MySQL itself executes them.
    pub(super) async fn run_on_both(&self, root: &mut SqlClient, templates: &[&str]) {
        self.online.run_all(root, templates).await;
        self.plain.run_all(root, templates).await;
    }

    /// Lets MySQL apply `change` to the plain set.
    pub(super) async fn alter_plain(&self, root: &mut SqlClient, change: &str) {
        let statement = format!("ALTER TABLE $t {change}");
        self.plain.run_all(root, &[&statement]).await;
    }

    /// Asserts that both sets have the same definitions and rows on every server, that they enforce the same foreign
    /// keys, and that later DDL has the same effect on them.
    pub(super) async fn assert_equivalent(&self, cluster: &Cluster) {
        self.assert_equal_on_all_servers(cluster).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut root = cluster.node(primary).root().await;
        let self_references = [ORPHAN_OF_ITSELF, DELETE_OWN_PARENT];
        for (probe, _) in BOTH_DIRECTIONS.iter().chain(&self_references) {
            let online = self.online.try_write(&mut root, probe).await;
            let plain = self.plain.try_write(&mut root, probe).await;
            assert_eq!(online, plain, "{probe}");
        }
        self.run_on_both(&mut root, LATER_STATEMENTS).await;
        self.assert_equal_on_all_servers(cluster).await;
    }

    async fn assert_equal_on_all_servers(&self, cluster: &Cluster) {
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        for node in cluster.nodes.values() {
            let mut root = node.root().await;
            for table in ["$root", "$p", "$t", "$c"] {
                let online = self.online.read(&mut root, table).await;
                let plain = self.plain.read(&mut root, table).await;
                let name = self.online.expand(table);
                assert_eq!(online.0, plain.0, "{name} on node {}", node.id);
                assert_eq!(online.1, plain.1, "{name} on node {}", node.id);
            }
        }
    }
}
