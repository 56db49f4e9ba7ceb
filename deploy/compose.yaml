# Three nodes on one machine, to try Koios. They scrape each other. See docs/start/install.md.
name: koios

x-node: &node
  image: koios:0.5.0
  # Only this machine reaches the network of the containers. Elsewhere, use --cluster.secret-file.
  command: ["--cluster.insecure", "--join=koios-1,koios-2,koios-3"]
  read_only: true
  restart: unless-stopped
  # A node that stops hands its data over first.
  stop_grace_period: 5m

services:
  koios-1:
    <<: *node
    hostname: koios-1
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["koios-1:/var/lib/koios"]
  koios-2:
    <<: *node
    hostname: koios-2
    ports: ["127.0.0.1:9091:9090"]
    volumes: ["koios-2:/var/lib/koios"]
  koios-3:
    <<: *node
    hostname: koios-3
    ports: ["127.0.0.1:9092:9090"]
    volumes: ["koios-3:/var/lib/koios"]

volumes:
  koios-1:
  koios-2:
  koios-3:
