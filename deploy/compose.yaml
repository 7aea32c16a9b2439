# One broker with the console and monitoring:
#
#   docker compose -f deploy/compose.yaml up --build            # with the console, Prometheus, Alertmanager and Grafana
#   docker compose -f deploy/compose.yaml up --build moldau     # the broker only
#
# Clients: localhost:9092. Console: http://localhost:8080. Grafana: http://localhost:3000. Prometheus:
# http://localhost:9090. Alertmanager: http://localhost:9094.
name: moldau

services:
  moldau:
    build: &build
      context: ..
      dockerfile: deploy/Dockerfile
    image: ${MOLDAU_IMAGE:-moldau}
    environment:
      MOLDAU_DEFAULTS: "0.7"
      # Inside this network clients use moldau:19092, on this machine localhost:9092.
      KAFKA_LISTENERS: INSIDE://0.0.0.0:19092,OUTSIDE://0.0.0.0:9092
      KAFKA_ADVERTISED_LISTENERS: INSIDE://moldau:19092,OUTSIDE://${KAFKA_HOST:-localhost}:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
      # A node formats its volume only once: later, an empty volume means a lost disk.
      MOLDAU_AUTO_FORMAT_MARKER_DIR: /var/lib/moldau.formatted
    ports:
      - "${LISTEN_IP:-127.0.0.1}:${KAFKA_PORT:-9092}:9092"
    volumes:
      - data:/var/lib/moldau
      - formatted:/var/lib/moldau.formatted
    ulimits:
      nofile: 1048576
    stop_grace_period: 30s
    restart: unless-stopped

  console:
    build: *build
    image: ${MOLDAU_IMAGE:-moldau}
    # Without logins in the cluster it listens on 127.0.0.1 only. So it uses the host's network.
    network_mode: host
    entrypoint: [moldau, console]
    environment:
      MOLDAU_DEFAULTS: "0.7"
      MOLDAU_BOOTSTRAP: localhost:${KAFKA_PORT:-9092}
    healthcheck:
      disable: true
    depends_on:
      moldau: {condition: service_healthy}
    restart: unless-stopped

  prometheus:
    extends: {file: monitoring.yaml, service: prometheus}
    volumes:
      - ./targets/node.yml:/etc/prometheus/targets/brokers.yml:ro

  alertmanager:
    extends: {file: monitoring.yaml, service: alertmanager}

  grafana:
    extends: {file: monitoring.yaml, service: grafana}

volumes:
  data:
  formatted:
  prometheus:
