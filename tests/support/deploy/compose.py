"""Runs a Compose file as `docker compose up` would. Docker Compose resolves the file, and `containers` is the engine.

This machine's Prometheus and Apache Kafka replace their vendors' images. Other vendors' services cannot be started.
"""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path
from typing import Any

from tests.support import peer, requirements
from tests.support.deploy import programs
from tests.support.deploy.containers import PATIENCE_S, Container, Mount, Network, Spec
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.deploy.image import Image, checkout
from tests.support.waiting import wait_until

PASSWORD = "secret"
Service = dict[str, Any]

_KAFKA_SCRIPT = """
env | sed -n 's/^KAFKA_//p' | while IFS== read -r key value; do
    echo "$(echo "$key" | tr A-Z_ a-z.)=$value"
done >/var/lib/kafka/data/server.properties
"$@" kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qk -c /var/lib/kafka/data/server.properties
exec "$@" kafka.Kafka /var/lib/kafka/data/server.properties
"""


def resolve(file: str, **variables: str) -> dict[str, Any]:
    """Return a file of deploy/ with all profiles, as `docker compose config` prints it."""
    command = [programs.need("docker-compose"), "--env-file=/dev/null", "--profile=*", "-f", str(DEPLOY / file)]
    environment = {"ADMIN_PASSWORD": PASSWORD, **variables}
    text = subprocess.check_output([*command, "config", "--format=json"], env=environment, text=True, timeout=100)
    project: dict[str, Any] = json.loads(text.replace("$$", "$"))
    return project


class Project:
    """The containers of some services. `client` is a container of the image in the host's network."""

    def __init__(self, network: Network, image: Image, services: dict[str, Service]) -> None:
        self._network = network
        self._image = image
        self._services = services
        self.containers: dict[str, Container] = {}
        self.client = network.add("client", Spec(image, host_network=True))

    def up(self, *names: str) -> None:
        """Start these services after those that they depend on, and wait for their health checks."""
        for name in names:
            if name not in self.containers:
                for dependency, how in self._services[name].get("depends_on", {}).items():
                    self.up(dependency)
                    if how["condition"] == "service_completed_successfully":
                        assert self.containers[dependency].wait() == 0
                self.containers[name] = self.start(name)
        for name in names:
            self._wait_until_healthy(name)

    def down(self) -> dict[str, int]:
        """Stop and remove the containers, dependent ones first, and return their exit codes. Volumes stay."""
        codes = {}
        while self.containers:
            needed = {name for user in self.containers for name in self._services[user].get("depends_on", {})}
            stopping = {name: self.containers.pop(name) for name in list(self.containers) if name not in needed}
            for container in stopping.values():
                container.send(signal.SIGTERM)
            for name, container in stopping.items():
                codes[name] = container.wait()
                self._network.remove(container)
        return codes

    def start(self, name: str) -> Container:
        """Start a new container of one service, without its dependencies."""
        service = self._services[name]
        image, command, mounts = self._program(service)
        volumes = [{"type": "volume", "source": f"{name}-anonymous", "target": target} for target in image.volumes]
        mounts |= {volume["target"]: self._mount(image, volume) for volume in [*volumes, *service.get("volumes", [])]}
        host_network = service.get("network_mode") == "host"
        spec = Spec(image, service.get("environment", {}), mounts, service.get("user", ""), host_network=host_network)
        container = self._network.add(name, spec)
        for port in service.get("ports", []):
            container.publish(port["host_ip"], int(port["published"]), port["target"])
        container.start([*command, *(service.get("command") or [])])
        return container

    def _program(self, service: Service) -> tuple[Image, list[str], dict[str, Mount]]:
        """Return the service's image, its entry point, and the files that replace a vendor's image."""
        match service["image"].partition(":")[0]:
            case "moldau":
                return self._image, list(service.get("entrypoint") or self._image.entrypoint), {}
            case "prom/prometheus":
                options = ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
                return checkout(), [requirements.need("prometheus"), *options], {}
            case "apache/kafka":
                requirements.need_peer()
                java = [requirements.need("java"), "-Xmx1G", *peer.QUICK_JVM, "-cp", "/opt/kafka/libs/*"]
                return checkout(), ["sh", "-euc", _KAFKA_SCRIPT, "sh", *java], {"/opt/kafka": Mount(peer.home(), True)}
        raise AssertionError(f"nothing replaces the image {service['image']}")

    def _mount(self, image: Image, volume: dict[str, Any]) -> Mount:
        """A new volume takes the owner and the mode of its folder in the image. Without that folder it is root's."""
        inside = image.root / volume["target"].lstrip("/")
        if volume["type"] == "bind":
            source = Path(volume["source"])
        elif not image.is_built:
            source = self._network.volume(volume["source"], int(image.user.partition(":")[0]))
        elif inside.exists():
            status = inside.stat()
            source = self._network.volume(volume["source"], status.st_uid, status.st_gid, status.st_mode)
        else:
            source = self._network.volume(volume["source"])
        return Mount(source, volume.get("read_only", False))

    def _wait_until_healthy(self, name: str) -> None:
        service = self._services[name]
        container = self.containers[name]
        if service["image"] == "moldau" and not service.get("healthcheck", {}).get("disable"):
            container.wait_until_healthy()
        elif service["image"].startswith("apache/kafka"):  # its check is a script of the vendor's image
            wait_until(lambda: container.accepts(container.address, 19092), timeout_s=PATIENCE_S)
