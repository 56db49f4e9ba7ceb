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
      # Only this machine scrapes localhost. In a cluster list all nodes by name, so that a dead one has up = 0.
      - targets: ['localhost:9090']
