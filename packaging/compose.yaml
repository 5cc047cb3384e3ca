# Three nodes on one machine, with Prometheus (port 9090) and Grafana (port 3000), to try them:
#
#   docker compose --file packaging/compose.yaml up --build --detach
#   docker compose --file packaging/compose.yaml exec node1 caskctl status
#
# Three containers on one machine fail together: a cluster in earnest has its nodes on several machines.
name: caskade

x-node: &node
  # The service `secret` builds it.
  image: caskade:0.6.0
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 5m
  depends_on:
    secret:
      condition: service_completed_successfully

x-environment: &environment
  CASKADE_BOOTSTRAP: node1:7901,node2:7901,node3:7901
  # A cluster is created only if all three answer and are empty, so a node that has lost its volume creates none.
  CASKADE_BOOTSTRAP_EXPECT: "3"
  CASKADE_CLUSTER_SECRET_FILE: /run/caskade/secret
  # Clients of other containers need no password here. The ports below are published on loopback only.
  CASKADE_PROTECTED_MODE: "false"
  # Metrics for Prometheus, which is another machine as a node sees it.
  CASKADE_HTTP_TOKEN: for-this-machine-only

services:
  # Makes the cluster's secret once, readable by its owner only, as caskd demands.
  secret:
    image: caskade:0.6.0
    build:
      context: ..
      dockerfile: packaging/Dockerfile
    entrypoint: [bash, -c, "test -s secret || (umask 077 && head -c 32 /dev/urandom | base64 >secret)"]
    working_dir: /var/lib/caskade
    healthcheck:
      disable: true
    volumes: ["secret:/var/lib/caskade"]

  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *environment
      CASKADE_ADVERTISE: node1
    ports: ["127.0.0.1:7900:7900"]
    volumes: ["node1:/var/lib/caskade", "secret:/run/caskade:ro"]

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      CASKADE_ADVERTISE: node2
    ports: ["127.0.0.1:7910:7900"]
    volumes: ["node2:/var/lib/caskade", "secret:/run/caskade:ro"]

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      CASKADE_ADVERTISE: node3
    ports: ["127.0.0.1:7920:7900"]
    volumes: ["node3:/var/lib/caskade", "secret:/run/caskade:ro"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./compose/grafana.yml:/etc/grafana/provisioning/datasources/caskade.yml:ro
      - ./compose/dashboards.yml:/etc/grafana/provisioning/dashboards/caskade.yml:ro
      - ../monitoring/grafana.json:/var/lib/grafana/dashboards/caskade.json:ro

volumes:
  secret:
  node1:
  node2:
  node3:
