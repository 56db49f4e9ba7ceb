# The format is that of prometheus.yml. After a change:
#   koios check config /etc/koios/koios.yml && systemctl reload koios
global:
  scrape_interval: 15s

rule_files:
  - /usr/share/koios/rules/*.yml   # alerts for Koios itself
  # - rules/*.yml                  # your own; /cluster reports a pattern that matches no file

# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ['localhost:9093']

scrape_configs:
  - job_name: koios
    static_configs:
      # In a cluster any node may scrape a target, so list all nodes by name instead of localhost.
      - targets: ['localhost:9090']
