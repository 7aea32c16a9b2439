# A project's platform.toml in one container:
#
#   PROJECT=$PWD/shop docker compose -f deploy/platform.yaml up --build
#
# The project is mounted read-only. Its data is in the volume `data`, which the file knows as PLATFORM_DATA.
# Without PROJECT it runs examples/clickstream.
name: moldau-platform

services:
  platform:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    image: ${MOLDAU_IMAGE:-moldau}
    entrypoint: [moldau, up]
    command: [/srv/project/platform.toml, --set, state=/var/lib/moldau, --set, broker.data=/var/lib/moldau/broker]
    # The file's listeners mean the same as outside of a container: those on 127.0.0.1 stay private to this machine.
    network_mode: host
    environment:
      PLATFORM_DATA: /var/lib/moldau
      NUMBA_CACHE_DIR: /var/lib/moldau/numba
      # A broker formats its volume only once: later, an empty volume means a lost disk.
      MOLDAU_AUTO_FORMAT_MARKER_DIR: /var/lib/moldau.formatted
    # Passwords, as environment variables that the file refers to.
    env_file:
      - {path: platform.env, required: false}
    volumes:
      - ${PROJECT:-../examples/clickstream}:/srv/project:ro
      - data:/var/lib/moldau
      - formatted:/var/lib/moldau.formatted
    # The image's check is for a single broker. `moldau up` restarts its parts itself.
    healthcheck:
      disable: true
    ulimits:
      nofile: 1048576
    stop_grace_period: 3m
    restart: unless-stopped

volumes:
  data:
  formatted:
