# Scrapes each daemon's API listener over TLS. docs/guides/monitoring.md has the steps.
scrape_configs:
  - job_name: aegis-updates
    scrape_interval: 15s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/aegis-updates-ca.pem
    authorization:
      credentials_file: /etc/prometheus/aegis-updates.token
    static_configs:
      - targets: ["192.0.2.1:7460", "192.0.2.2:7460", "192.0.2.3:7460"]
rule_files: [alerts.yml]
