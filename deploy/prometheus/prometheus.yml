# Each daemon serves metrics on its probe listener. Unless that listener is bound to loopback, it requires a token:
# `aegis-updates token create --id prometheus --role viewer`
scrape_configs:
  - job_name: aegis-updates
    scrape_interval: 15s
    authorization:
      credentials_file: /etc/prometheus/aegis-updates.token
    static_configs:
      - targets: ["192.0.2.1:7462", "192.0.2.2:7462", "192.0.2.3:7462"]
rule_files: [alerts.yml]
