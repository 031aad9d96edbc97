global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    scheme: https
    tls_config:
      ca_file: /etc/quorate/monitoring/ca.pem
      cert_file: /etc/quorate/monitoring/monitoring.pem
      key_file: /etc/quorate/monitoring/monitoring-key.pem
    static_configs:
      - targets: ["node1:7014", "node2:7014", "node3:7014"]
