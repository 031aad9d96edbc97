# A three-node cluster on one machine. See docs/getting-started/compose.md.
name: quorate

x-hardening: &hardening
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-node: &node
  <<: *hardening
  image: ${QUORATE_IMAGE:-quorate}
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 35m
  mem_limit: ${QUORATE_MEMORY:-2g}
  depends_on:
    secrets: { condition: service_completed_successfully }
  environment:
    QUORATE_NODES: &nodes node1,node2,node3
    QUORATE_EXTRA_CONFIG: ${QUORATE_EXTRA_CONFIG:-}
    MYSQL_DATABASE: ${MYSQL_DATABASE:-app}
    MYSQL_USER: ${MYSQL_USER:-app}
    MYSQL_PASSWORD: ${MYSQL_PASSWORD:?set MYSQL_PASSWORD in the environment or in the file .env}
    MYSQL_ROOT_PASSWORD: ${MYSQL_ROOT_PASSWORD:-}
    MYSQL_ROOT_HOST: ${MYSQL_ROOT_HOST:-}
    MYSQL_INITDB_SKIP_TZINFO: ${MYSQL_INITDB_SKIP_TZINFO:-}

x-init-scripts: &init-scripts ${QUORATE_INIT_SCRIPTS:-./initdb.d}:/docker-entrypoint-initdb.d:ro,z

x-backups: &backups
  <<: *hardening
  image: ${QUORATE_IMAGE:-quorate}
  pull_policy: never
  depends_on:
    secrets: { condition: service_completed_successfully }
  environment:
    QUORATE_ADDR: node1:7013,node2:7013,node3:7013
    QUORATE_CERTS: /etc/quorate/secrets
    TMPDIR: /var/backups/quorate
  volumes: ["backups:/var/backups/quorate", "secrets:/etc/quorate/secrets:ro"]

x-rclone: &rclone
  <<: *hardening
  image: docker.io/rclone/rclone:1.71
  user: "999:999"
  depends_on:
    secrets: { condition: service_completed_successfully }
  environment:
    QUORATE_S3_BUCKET: ${QUORATE_S3_BUCKET:-}
    QUORATE_S3_ENDPOINT: ${QUORATE_S3_ENDPOINT:-}
    QUORATE_S3_INTERVAL_S: ${QUORATE_S3_INTERVAL_S:-}
    QUORATE_S3_MAX_AGE_S: ${QUORATE_S3_MAX_AGE_S:-}
    QUORATE_S3_BACKUP: ${QUORATE_S3_BACKUP:-}
    AWS_REGION: ${AWS_REGION:-}
    AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:-}
    AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:-}
  volumes: ["backups:/var/backups/quorate", "../chart/files/offsite:/usr/local/bin/offsite:ro,z"]
  tmpfs: ["/tmp:mode=1777"]

services:
  # This service runs before all others, so it also builds the image if that is missing.
  secrets:
    <<: *hardening
    image: ${QUORATE_IMAGE:-quorate}
    pull_policy: never
    build: { context: ../../../.., dockerfile: crates/quorate/containers/Containerfile }
    entrypoint: [quorate-generate-secrets]
    network_mode: none
    environment:
      QUORATE_NODES: *nodes
      QUORATE_APPLICATION_HOSTS: ${QUORATE_APPLICATION_HOSTS:-mysql,localhost,127.0.0.1}
    volumes:
      - authority:/etc/quorate/authority
      - secrets:/etc/quorate/secrets
      - monitoring:/etc/quorate/monitoring
      # A new volume gets its owner from the first image that mounts it, which must not be rclone's.
      - backups:/var/backups/quorate

  node1:
    <<: *node
    hostname: node1
    volumes: ["node1:/var/lib/quorate", "secrets:/etc/quorate/secrets:ro", *init-scripts, "tmp1:/tmp"]
  node2:
    <<: *node
    hostname: node2
    volumes: ["node2:/var/lib/quorate", "secrets:/etc/quorate/secrets:ro", *init-scripts, "tmp2:/tmp"]
  node3:
    <<: *node
    hostname: node3
    volumes: ["node3:/var/lib/quorate", "secrets:/etc/quorate/secrets:ro", *init-scripts, "tmp3:/tmp"]

  # The address for applications.
  mysql:
    <<: *hardening
    image: docker.io/library/haproxy:2.8
    restart: unless-stopped
    ports:
      - ${QUORATE_READ_WRITE_ADDRESS:-127.0.0.1:3306}:3306
      - ${QUORATE_READ_ONLY_ADDRESS:-127.0.0.1:3307}:3307
    volumes:
      - ./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro,z
      - ./is-ready:/usr/local/bin/is-ready:ro,z
    healthcheck:
      test: [CMD, /usr/local/bin/is-ready]
      interval: 2s
      start_period: 5m

  # For `docker compose run --rm backup`.
  backup:
    <<: *backups
    profiles: [backup]
    command: [backup, create, /var/backups/quorate, --keep, "${QUORATE_BACKUP_KEEP:-7}", --prune-if-full]

  archive:
    <<: *backups
    profiles: [recovery]
    restart: unless-stopped
    command: [archive, --out, /var/backups/quorate]

  schedule:
    <<: *backups
    profiles: [recovery]
    restart: unless-stopped
    command: [backup, schedule, /var/backups/quorate, --every, 1d, --verify-every, 7d, --keep, "${QUORATE_BACKUP_KEEP:-7}"]

  s3:
    <<: *rclone
    profiles: [s3]
    restart: unless-stopped
    # For the last copy of the archive.
    stop_grace_period: 30s
    entrypoint: [sh, /usr/local/bin/offsite, copy, /var/backups/quorate]
    healthcheck:
      test: [CMD, sh, /usr/local/bin/offsite, check]

  # For `docker compose run --rm fetch`.
  fetch:
    <<: *rclone
    profiles: [fetch]
    entrypoint: [sh, /usr/local/bin/offsite, fetch, /var/backups/quorate/fetched]

  # For `docker compose run --rm restore`. It refuses to overwrite data.
  restore:
    <<: *hardening
    profiles: [restore]
    image: ${QUORATE_IMAGE:-quorate}
    pull_policy: never
    depends_on:
      secrets: { condition: service_completed_successfully }
    entrypoint: [quorate, restore, --out, /var/lib/quorate/node/mysql]
    command: [--from, /var/backups/quorate]
    volumes: ["backups:/var/backups/quorate", "node1:/var/lib/quorate", /tmp]

  prometheus:
    <<: *hardening
    profiles: [monitoring]
    image: docker.io/prom/prometheus:v3.5.0
    restart: unless-stopped
    group_add: ["999"]
    depends_on:
      secrets: { condition: service_completed_successfully }
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - prometheus:/prometheus
      - monitoring:/etc/quorate/monitoring:ro
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ../../../../docs/monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro,z

  grafana:
    profiles: [monitoring]
    image: docker.io/grafana/grafana:12.1.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/quorate.json
    volumes:
      - grafana:/var/lib/grafana
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/quorate.yml:ro,z
      - ./grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/quorate.yml:ro,z
      - ../../../../docs/monitoring/grafana.json:/etc/grafana/dashboards/quorate.json:ro,z

volumes:
  authority:
  secrets:
  monitoring:
  node1:
  node2:
  node3:
  # These keep the generated config files, which `docker compose run` needs while a node is stopped.
  tmp1:
  tmp2:
  tmp3:
  backups:
  prometheus:
  grafana:
