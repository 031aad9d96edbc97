# Adds a standalone proxy to crates/quorate/containers/compose/compose.yaml. See docs/getting-started/compose.md.

x-container: &container
  image: ${QUORATE_IMAGE:-quorate}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-after-proxy-secrets: &after-proxy-secrets
  depends_on:
    proxy-secrets: { condition: service_completed_successfully }

services:
  # Generates the proxy's files once, and gives the nodes the certificate of the proxy CA.
  proxy-secrets:
    <<: *container
    network_mode: none
    depends_on:
      secrets: { condition: service_completed_successfully }
    entrypoint:
      - bash
      - -ec
      - |
        cd /etc/quorate/authority
        if [ ! -e proxy-app ]; then
          cp ../secrets/ca.pem .
          quorate add-proxy app --out . --nodes node1:7019,node2:7019,node3:7019 >/dev/null
        fi
        cp --update proxy-app/* ../proxy/
        cp --update proxy-app/proxy-ca.pem ../secrets/
    volumes:
      - proxy-authority:/etc/quorate/authority
      - proxy-config:/etc/quorate/proxy
      - secrets:/etc/quorate/secrets

  # A node opens port 7019 if it finds proxy-ca.pem when it starts.
  node1: *after-proxy-secrets
  node2: *after-proxy-secrets
  node3: *after-proxy-secrets

  proxy:
    <<: [*container, *after-proxy-secrets]
    command: [proxy]
    restart: unless-stopped
    # The proxy drains its sessions for up to 12 s.
    stop_grace_period: 15s
    volumes:
      - proxy-config:/etc/quorate/proxy:ro
      - proxy-state:/var/lib/quorate-proxy
      - proxy-sockets:/run/quorate-proxy
    # Only for depends_on. Do not let a tool restart an unhealthy proxy, because that closes all sessions.
    healthcheck:
      # One string, because Podman 4.3 splits the items of a list at spaces.
      test: >-
        bash -c 'exec 3<>/dev/tcp/127.0.0.1/7017 && printf "GET /ready HTTP/1.0\r\n\r\n" >&3 && grep --quiet "^HTTP/1.. 200 " <&3'
      interval: 2s
      start_period: 5m

  # A MySQL client in place of your application, for `docker compose run --rm app`.
  app:
    <<: *container
    profiles: [app]
    # Any user may connect to the sockets.
    user: "1000:1000"
    depends_on:
      proxy: { condition: service_healthy }
      # Healthy once the first account exists and the init scripts have run.
      mysql: { condition: service_healthy }
    entrypoint: [mysql, --socket=/run/quorate-proxy/read-write.sock, "--user=${MYSQL_USER:-app}", "--database=${MYSQL_DATABASE:-app}"]
    environment:
      MYSQL_PWD: ${MYSQL_PASSWORD}
    volumes: ["proxy-sockets:/run/quorate-proxy:ro"]

volumes:
  proxy-authority:
  proxy-config:
  proxy-state:
  proxy-sockets:
