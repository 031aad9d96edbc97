-- The InnoDB Cluster metadata that MySQL Router queries, for a group set up without MySQL Shell.
-- Run once as root on the primary, when all members are online. Router reads the members' roles
-- and states from performance_schema, so a failover changes nothing here.
CREATE DATABASE mysql_innodb_cluster_metadata;
USE mysql_innodb_cluster_metadata;

CREATE VIEW schema_version AS SELECT 2 AS major, 4 AS minor, 0 AS patch;
CREATE VIEW v2_this_instance AS
  SELECT 'bench' AS cluster_id, 'bench' AS cluster_name, 'gr' AS cluster_type, 1 AS instance_id;

CREATE TABLE v2_gr_clusters (
  cluster_id CHAR(36) PRIMARY KEY, cluster_name TEXT, group_name TEXT, router_options JSON
);
INSERT INTO v2_gr_clusters VALUES ('bench', 'bench', @@group_replication_group_name, NULL);
CREATE VIEW clusters AS SELECT cluster_id, router_options FROM v2_gr_clusters;

-- A table rather than a view, because an expelled member must stay in the metadata.
CREATE TABLE members (uuid CHAR(36) PRIMARY KEY, address TEXT);
INSERT INTO members
  SELECT member_id, CONCAT(member_host, ':', member_port)
  FROM performance_schema.replication_group_members;
CREATE VIEW v2_instances AS
  SELECT 'bench' AS cluster_id, ROW_NUMBER() OVER (ORDER BY address) AS instance_id,
    uuid AS mysql_server_uuid, address, address AS endpoint, address AS xendpoint,
    address AS label, '{}' AS attributes
  FROM members;

-- Router records its version, configuration and check-in time in these tables.
CREATE TABLE v2_routers (
  router_id INT PRIMARY KEY, router_name TEXT, address TEXT, version TEXT,
  attributes JSON, options JSON
);
INSERT INTO v2_routers VALUES (1, 'bench', '127.0.0.1', NULL, '{}', '{}');
CREATE TABLE router_stats (router_id INT PRIMARY KEY, last_check_in TIMESTAMP);

-- No routing options, ClusterSet, routing guidelines or REST accounts.
CREATE VIEW v2_router_options AS
  SELECT 1 AS router_id, 'bench' AS cluster_id, NULL AS clusterset_id, '{}' AS router_options;
CREATE VIEW v2_cs_members AS SELECT '' AS cluster_id, '' AS clusterset_id LIMIT 0;
CREATE VIEW clustersets AS SELECT '' AS clusterset_id, '{}' AS router_options LIMIT 0;
CREATE VIEW routing_guidelines AS SELECT '' AS guideline_id, '' AS guideline LIMIT 0;
CREATE VIEW v2_router_rest_accounts AS
  SELECT '' AS cluster_id, '' AS user, '' AS authentication_string, '' AS privileges,
    '' AS authentication_method
  LIMIT 0;

CREATE USER router@'%' IDENTIFIED BY 'router';
GRANT SELECT, INSERT, UPDATE ON mysql_innodb_cluster_metadata.* TO router@'%';
GRANT SELECT ON performance_schema.* TO router@'%';
