# Three nodes, each a broker and a controller:
#
#   docker compose -f deploy/cluster.yaml up --build
#   docker compose -f deploy/cluster.yaml --profile dashboards up --build    # also Prometheus, Alertmanager and Grafana
#
# Clients: localhost:9091,localhost:9092,localhost:9093. Grafana: http://localhost:3000. On one machine this shows how a
# cluster behaves; for data that outlives a machine run one node on each (docs/operate/cluster.md).
name: moldau-cluster

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: ${MOLDAU_IMAGE:-moldau}
  ulimits:
    nofile: 1048576
  stop_grace_period: 30s
  restart: unless-stopped

x-settings: &settings
  MOLDAU_DEFAULTS: "0.7"
  # The same on every node. `moldau storage random-uuid` makes another one.
  CLUSTER_ID: MkU3OEVBNTcwNTJENDM2Qk
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@node-1:9093,2@node-2:9093,3@node-3:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
  KAFKA_LISTENERS: INSIDE://0.0.0.0:19092,OUTSIDE://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: "3"
  KAFKA_MIN_INSYNC_REPLICAS: "2"
  # A node formats its volume only once: later, an empty volume means a lost disk.
  MOLDAU_AUTO_FORMAT_MARKER_DIR: /var/lib/moldau.formatted

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: "1"
      KAFKA_ADVERTISED_LISTENERS: INSIDE://node-1:19092,OUTSIDE://${KAFKA_HOST:-localhost}:9091
    ports:
      - "${LISTEN_IP:-127.0.0.1}:9091:9092"
    volumes:
      - data-1:/var/lib/moldau
      - formatted:/var/lib/moldau.formatted

  node-2:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: "2"
      KAFKA_ADVERTISED_LISTENERS: INSIDE://node-2:19092,OUTSIDE://${KAFKA_HOST:-localhost}:9092
    ports:
      - "${LISTEN_IP:-127.0.0.1}:9092:9092"
    volumes:
      - data-2:/var/lib/moldau
      - formatted:/var/lib/moldau.formatted

  node-3:
    <<: *node
    environment:
      <<: *settings
      KAFKA_NODE_ID: "3"
      KAFKA_ADVERTISED_LISTENERS: INSIDE://node-3:19092,OUTSIDE://${KAFKA_HOST:-localhost}:9093
    ports:
      - "${LISTEN_IP:-127.0.0.1}:9093:9092"
    volumes:
      - data-3:/var/lib/moldau
      - formatted:/var/lib/moldau.formatted

  prometheus:
    extends: {file: monitoring.yaml, service: prometheus}
    profiles: [dashboards]
    volumes:
      - ./targets/cluster.yml:/etc/prometheus/targets/brokers.yml:ro

  alertmanager:
    extends: {file: monitoring.yaml, service: alertmanager}
    profiles: [dashboards]

  grafana:
    extends: {file: monitoring.yaml, service: grafana}
    profiles: [dashboards]

volumes:
  prometheus:
  data-1:
  data-2:
  data-3:
  formatted:
