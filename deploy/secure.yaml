# A broker with TLS, logins and ACLs, with its console and its schema registry:
#
#   export ADMIN_PASSWORD=...        # letters and digits; or in the file .env, as in env.example
#   docker compose -f deploy/secure.yaml up --build
#
# Clients: localhost:9092, SASL_SSL with SCRAM-SHA-512; the first user is `admin`. They have to trust the authority in
# /etc/moldau/ca.pem: `docker compose -f deploy/secure.yaml cp moldau:/etc/moldau/ca.pem .`
# Console: http://localhost:8080. Registry: https://localhost:8081, by the same authority. Both ask for a login of the
# broker.
#
# Certificates are valid for a year. Renew them with `moldau cert rotate --dir /etc/moldau` in the broker's container.
# If the volume has no ca.key, put a key and certificate for the host `registry` into /etc/moldau/registry.pem yourself.
name: moldau-secure

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: ${MOLDAU_IMAGE:-moldau}
  restart: unless-stopped

services:
  # Whatever is missing: an authority, certificates, the data directory with its first user, and what clients need.
  prepare:
    <<: *node
    restart: "no"
    environment:
      ADMIN_PASSWORD: ${ADMIN_PASSWORD:?the password of the first user}
      PUBLIC_HOST: ${KAFKA_HOST:-localhost}
    entrypoint: [sh, -euc]
    command:
      - |
        cd /etc/moldau
        umask 077
        test -e ca.pem || moldau cert ca --dir .
        test -e broker.pem || moldau cert issue broker --host moldau --host localhost --host "$$PUBLIC_HOST" --dir .
        # The authority's key may have been taken away. The broker starts nevertheless.
        test -e registry.pem ||
          moldau cert issue registry --host registry --host localhost --host "$$PUBLIC_HOST" --dir . ||
          echo "the registry needs /etc/moldau/registry.pem: a key and a certificate for the host 'registry'" >&2
        for marker in /etc/moldau/formatted/node-*; do
          if test -e "$$marker" && ! test -e /var/lib/moldau/meta.properties; then
            echo "The data volume is empty, but this node had data. If its disk was replaced, remove $$marker" >&2
            exit 1
          fi
        done
        test -e /var/lib/moldau/meta.properties ||
          echo "$$ADMIN_PASSWORD" |
          moldau storage format --data-dir /var/lib/moldau --user admin --password-file -
        printf '%s\n' security.protocol=SASL_SSL ssl.ca.location=/etc/moldau/ca.pem >console.properties
        cat console.properties - >registry.properties <<END
        sasl.mechanism=SCRAM-SHA-512
        sasl.username=admin
        sasl.password=$$ADMIN_PASSWORD
        END
    healthcheck:
      disable: true
    volumes: &volumes
      - data:/var/lib/moldau
      - settings:/etc/moldau

  moldau:
    <<: *node
    environment:
      MOLDAU_DEFAULTS: "0.7"
      KAFKA_LISTENERS: INSIDE://0.0.0.0:19092,OUTSIDE://0.0.0.0:9092
      KAFKA_ADVERTISED_LISTENERS: INSIDE://moldau:19092,OUTSIDE://${KAFKA_HOST:-localhost}:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:SASL_SSL,OUTSIDE:SASL_SSL
      KAFKA_SASL_ENABLED_MECHANISMS: SCRAM-SHA-512
      KAFKA_SSL_KEYSTORE_TYPE: PEM
      KAFKA_SSL_KEYSTORE_LOCATION: /etc/moldau/broker.pem
      KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
      KAFKA_SUPER_USERS: User:admin
      # A node formats its volume only once: later, an empty volume means a lost disk.
      MOLDAU_AUTO_FORMAT_MARKER_DIR: /etc/moldau/formatted
      # What Prometheus may read about: everything.
      MOLDAU_METRICS_PRINCIPAL: User:admin
    ports:
      - "${LISTEN_IP:-127.0.0.1}:${KAFKA_PORT:-9092}:9092"
    volumes: *volumes
    ulimits:
      nofile: 1048576
    stop_grace_period: 30s
    depends_on:
      prepare: {condition: service_completed_successfully}

  console:
    <<: *node
    entrypoint: [moldau, console, --listen, "0.0.0.0:8080", --registry, "https://registry:8081"]
    command: [--url, "http://${KAFKA_HOST:-localhost}:8080"]
    environment: &inside
      MOLDAU_DEFAULTS: "0.7"
      MOLDAU_BOOTSTRAP: moldau:19092
      MOLDAU_COMMAND_CONFIG: /etc/moldau/console.properties
    healthcheck:
      disable: true
    ports:
      - "${LISTEN_IP:-127.0.0.1}:8080:8080"
    volumes:
      - settings:/etc/moldau:ro
    depends_on:
      moldau: {condition: service_healthy}

  registry:
    <<: *node
    # The console sends its users' passwords over https only.
    entrypoint: [moldau, registry, --listener, "0.0.0.0:8081", --certificate, /etc/moldau/registry.pem]
    environment:
      <<: *inside
      MOLDAU_COMMAND_CONFIG: /etc/moldau/registry.properties
    healthcheck:
      disable: true
    ports:
      - "${LISTEN_IP:-127.0.0.1}:8081:8081"
    volumes:
      - settings:/etc/moldau:ro
    depends_on:
      moldau: {condition: service_healthy}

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
  settings:
  prometheus:
