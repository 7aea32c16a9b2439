# Apache Kafka with Moldau's console, schema registry and dashboards:
#
#   docker compose -f deploy/apache-kafka.yaml up --build
#
# Clients: localhost:9092. Registry: http://localhost:8081. Grafana: http://localhost:3000. The console is at
# http://localhost:8080. kafka_exporter gives the dashboards "consumer groups" and "topics" their offsets and lags; what
# only a broker of Moldau measures stays empty.
name: moldau-apache-kafka

services:
  kafka:
    image: apache/kafka:4.3.1
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_LISTENERS: INSIDE://0.0.0.0:19092,OUTSIDE://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:19092,OUTSIDE://${KAFKA_HOST:-localhost}:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_LOG_DIRS: /var/lib/kafka/data
    ports:
      - "${LISTEN_IP:-127.0.0.1}:${KAFKA_PORT:-9092}:9092"
    volumes:
      - data:/var/lib/kafka/data
    healthcheck:
      test: ["CMD", "/opt/kafka/bin/kafka-cluster.sh", "cluster-id", "--bootstrap-server", "localhost:19092"]
      interval: 10s
      timeout: 10s
      retries: 12
    restart: unless-stopped

  kafka-exporter:
    image: danielqsj/kafka-exporter:v1.9.0
    command: ["--kafka.server=kafka:19092"]
    depends_on:
      kafka: {condition: service_healthy}
    restart: unless-stopped

  registry:
    build: &build
      context: ..
      dockerfile: deploy/Dockerfile
    image: ${MOLDAU_IMAGE:-moldau}
    entrypoint: [moldau, registry, --listener, "0.0.0.0:8081", --name, registry]
    environment:
      MOLDAU_DEFAULTS: "0.7"
      MOLDAU_BOOTSTRAP: kafka:19092
    healthcheck:
      disable: true
    ports:
      - "127.0.0.1:8081:8081"
    depends_on:
      kafka: {condition: service_healthy}
    restart: unless-stopped

  console:
    build: *build
    image: ${MOLDAU_IMAGE:-moldau}
    # Without logins in the cluster it listens on 127.0.0.1 only. So it uses the host's network.
    network_mode: host
    entrypoint: [moldau, console, --registry, "http://localhost:8081"]
    environment:
      MOLDAU_DEFAULTS: "0.7"
      MOLDAU_BOOTSTRAP: localhost:${KAFKA_PORT:-9092}
    healthcheck:
      disable: true
    depends_on:
      kafka: {condition: service_healthy}
    restart: unless-stopped

  prometheus:
    extends: {file: monitoring.yaml, service: prometheus}
    volumes:
      - ./targets/apache-kafka.yml:/etc/prometheus/targets/brokers.yml:ro

  alertmanager:
    extends: {file: monitoring.yaml, service: alertmanager}

  grafana:
    extends: {file: monitoring.yaml, service: grafana}

volumes:
  data:
  prometheus:
