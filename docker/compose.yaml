# A cluster of three brokers, each with its data in a volume, with Prometheus and Grafana:
#   docker compose -f docker/compose.yaml up
#
# Programs on this machine use localhost:9092,localhost:9192,localhost:9292, other containers of this
# network ottla:29092. HTTP is on localhost:8080, 8180 and 8280, the dashboards on localhost:3000, the
# alerts on localhost:9090/alerts. Stopping a broker is a clean shutdown, the volumes stay.
#
# The brokers advertise 127.0.0.1, where their ports are published. With `localhost`, librdkafka
# also tries ::1, and each such attempt delays its reconnection by up to ten seconds.
x-broker: &broker
  image: ottla
  # Always build from this clone: an image of this name in a registry is not ours.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s

x-cluster: &cluster
  KAFKA_PROCESS_ROLES: "broker,controller"
  KAFKA_LISTENERS: "OUTSIDE://:9092,INSIDE://:29092,CONTROLLER://:9093"
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: "OUTSIDE:PLAINTEXT,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT"
  KAFKA_INTER_BROKER_LISTENER_NAME: "INSIDE"
  KAFKA_CONTROLLER_LISTENER_NAMES: "CONTROLLER"
  KAFKA_CONTROLLER_QUORUM_VOTERS: "1@ottla:9093,2@ottla-2:9093,3@ottla-3:9093"
  KAFKA_DEFAULT_REPLICATION_FACTOR: "3"
  KAFKA_MIN_INSYNC_REPLICAS: "2"
  KAFKA_OTTLA_BALANCE: "continuous"
  KAFKA_OTTLA_DELETED_TOPICS_RETENTION_MS: "86400000"
  # The schema registry: http://ottla:8081 in this network, http://localhost:8081 outside.
  KAFKA_OTTLA_SCHEMA_REGISTRY_LISTENERS: "http://:8081"
  # For `docker compose exec ottla ottla ...`. Port 9092 advertises addresses of the host.
  OTTLA_BOOTSTRAP: "localhost:29092"

services:
  ottla:
    <<: *broker
    build:
      context: ..
      dockerfile: docker/Dockerfile
    hostname: ottla
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:8080:8080", "127.0.0.1:8081:8081"]
    environment:
      <<: *cluster
      KAFKA_NODE_ID: "1"
      KAFKA_ADVERTISED_LISTENERS: "OUTSIDE://127.0.0.1:9092,INSIDE://ottla:29092"
    volumes: ["data:/var/lib/ottla"]
  ottla-2:
    <<: *broker
    hostname: ottla-2
    ports: ["127.0.0.1:9192:9092", "127.0.0.1:8180:8080", "127.0.0.1:8181:8081"]
    environment:
      <<: *cluster
      KAFKA_NODE_ID: "2"
      KAFKA_ADVERTISED_LISTENERS: "OUTSIDE://127.0.0.1:9192,INSIDE://ottla-2:29092"
    volumes: ["data-2:/var/lib/ottla"]
  ottla-3:
    <<: *broker
    hostname: ottla-3
    ports: ["127.0.0.1:9292:9092", "127.0.0.1:8280:8080", "127.0.0.1:8281:8081"]
    environment:
      <<: *cluster
      KAFKA_NODE_ID: "3"
      KAFKA_ADVERTISED_LISTENERS: "OUTSIDE://127.0.0.1:9292,INSIDE://ottla-3:29092"
    volumes: ["data-3:/var/lib/ottla"]
  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./prometheus:/etc/prometheus:ro", "series:/prometheus"]
  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Viewing the dashboards needs no login.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/commitlog-cluster.json
    volumes:
      - ./grafana/provisioning/datasources:/etc/grafana/provisioning/datasources:ro
      - ./grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro

volumes:
  data:
  data-2:
  data-3:
  series:
