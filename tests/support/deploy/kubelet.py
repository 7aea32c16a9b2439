"""Runs the pods that a real API server has stored, in `containers`. It replaces the scheduler, the kubelets and DNS.

It starts, probes, restarts and stops containers, and reports their status, so the real controllers and Helm proceed as
in a cluster. There is no kube-proxy: the name of a Service resolves to its first ready pod.
"""

from __future__ import annotations

import base64
import re
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from moldau.cli.common.addresses import join_address
from tests.support.deploy.containers import Container, Mount, Network, Spec
from tests.support.deploy.image import Image
from tests.support.deploy.kubernetes import CORE, NAMESPACE, ControlPlane, Object
from tests.support.waiting import wait_until

MACHINES = ("north", "south")
EXTERNAL_NAME = "external-dns.alpha.kubernetes.io/hostname"
SYNC_PERIOD_S = 1.0
RESTART_DELAY_S = 10.0
TIMEOUT_S = 400.0


@dataclass
class _Pod:
    name: str
    container: Container
    command: list[str]
    ended_at: float | None = None
    is_stopping: bool = False


class Kubelet:
    """Acts only during `run_until` and `helm`. `exit_codes` lists those of each pod's containers, by the pod's name."""

    def __init__(self, api: ControlPlane, network: Network, image: Image) -> None:
        self._api = api
        self._network = network
        self._image = image
        self._pods: dict[str, _Pod] = {}  # by uid
        self._synced_at = 0.0
        self.exit_codes: dict[str, list[int]] = defaultdict(list)
        self._machine = network.add("machine", Spec(image, host_network=True))
        for name in MACHINES:
            api.request("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/os": "linux"}}})
        api.start_controllers()

    @property
    def containers(self) -> dict[str, Container]:
        """The containers by the names of their pods."""
        return {pod.name: pod.container for pod in self._pods.values()}

    def helm(self, *arguments: str) -> None:
        """Run Helm while the pods run, and require that it succeeds."""
        process = self._api.start("helm", *arguments, f"--timeout={TIMEOUT_S}s")
        self.run_until(lambda: process.poll() is not None)
        assert process.returncode == 0
        self._sync()

    def run_until(self, condition: Callable[[], object]) -> None:
        def is_over() -> object:
            if time.monotonic() - self._synced_at < SYNC_PERIOD_S:
                return False
            self._sync()
            return condition()

        def state() -> str:
            return f"{dict(self.exit_codes)}\n{self._api.run('kubectl', 'get', 'pods,events').stdout}"

        wait_until(is_over, state=state, timeout_s=TIMEOUT_S)

    def containers_of(self, prefix: str) -> list[Container]:
        return [container for name, container in self.containers.items() if name.startswith(prefix)]

    def host_path(self, machine: str, path: str) -> Path:
        """Return the folder that is `path` on one of the machines."""
        return self._network.volume(f"{machine}{path}")

    def _sync(self) -> None:
        self._publish_names()
        pods = {pod["metadata"]["uid"]: pod for pod in self._api.request("GET", f"{CORE}/pods")["items"]}
        for uid in self._pods.keys() - pods.keys():
            self._network.remove(self._pods.pop(uid).container)
        for uid, pod in pods.items():
            if "nodeName" not in pod["spec"]:
                self._bind(pod)
            elif uid not in self._pods:
                self._pods[uid] = self._start(pod)
            else:
                self._supervise(pod, self._pods[uid])
        self._synced_at = time.monotonic()

    def _bind(self, pod: Object) -> None:
        machine = MACHINES[0]
        if affinity := pod["spec"].get("affinity", {}).get("nodeAffinity"):  # a DaemonSet has chosen the machine
            (term,) = affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
            (machine,) = term["matchFields"][0]["values"]
        name = pod["metadata"]["name"]
        self._api.request("POST", f"{CORE}/bindings", {"metadata": {"name": name}, "target": {"name": machine}})

    def _supervise(self, pod: Object, own: _Pod) -> None:
        name = own.name
        container = own.container
        if own.ended_at is None and not container.running:
            own.ended_at = time.monotonic()
            self.exit_codes[name].append(container.wait())
        if "deletionTimestamp" in pod["metadata"]:
            if not own.is_stopping:
                container.send(signal.SIGTERM)
                own.is_stopping = True
            elif own.ended_at is not None and pod["metadata"]["deletionGracePeriodSeconds"]:
                self._api.request("DELETE", f"{CORE}/pods/{name}?gracePeriodSeconds=0")
        elif own.ended_at is None:
            self._report(pod, container, "Running", is_ready=self._passes_probes(pod, container))
        elif pod["spec"]["restartPolicy"] == "Never":
            if pod["status"]["phase"] in ("Pending", "Running"):
                self._report(pod, container, "Failed" if container.wait() else "Succeeded", is_ready=False)
        elif time.monotonic() - own.ended_at < RESTART_DELAY_S:
            self._report(pod, container, "Running", is_ready=False)
        else:
            own.ended_at = None
            container.start(own.command)

    def _passes_probes(self, pod: Object, container: Container) -> bool:
        (spec,) = pod["spec"]["containers"]
        ports = {port["name"]: port["containerPort"] for port in spec.get("ports", [])}

        def passes(probe: Object) -> bool:
            if "tcpSocket" in probe:
                return self._machine.accepts(container.address, ports[probe["tcpSocket"]["port"]])
            request = probe["httpGet"]
            address = join_address(container.address, ports[request["port"]])
            url = f"{request['scheme'].lower()}://{address}{request['path']}"
            return self._machine.get(url, "--insecure").endswith("200")  # a kubelet verifies no certificate

        return all(passes(spec[kind]) for kind in ("startupProbe", "livenessProbe", "readinessProbe") if kind in spec)

    def _report(self, pod: Object, container: Container, phase: str, *, is_ready: bool) -> None:
        status = {
            "phase": phase,
            "podIP": container.address,
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
        }
        self._api.request("PATCH", f"{CORE}/pods/{pod['metadata']['name']}/status", {"status": status})

    def _publish_names(self) -> None:
        slices = self._api.request("GET", f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]
        addresses: dict[str, str] = {}
        for service in self._api.request("GET", f"{CORE}/services")["items"]:
            name = service["metadata"]["name"]
            ready = []
            for part in slices:
                if part["metadata"]["labels"]["kubernetes.io/service-name"] == name and part["endpoints"]:
                    ports = {port["port"] for port in part["ports"]}
                    assert ports == {port["port"] for port in service["spec"]["ports"]}, "ports are not translated"
                    ready += [endpoint for endpoint in part["endpoints"] if endpoint["conditions"]["ready"]]
            # The host refuses connections, as kube-proxy does for a Service without ready pods.
            address = min((endpoint["addresses"][0] for endpoint in ready), default=self._network.host_address)
            addresses |= dict.fromkeys([name, f"{name}.{NAMESPACE}", f"{name}.{NAMESPACE}.svc"], address)
            if external := service["metadata"].get("annotations", {}).get(EXTERNAL_NAME):
                addresses[external] = address
            for endpoint in ready:
                if "hostname" in endpoint:
                    addresses[f"{endpoint['hostname']}.{name}.{NAMESPACE}.svc"] = endpoint["addresses"][0]
        self._network.set_addresses(addresses)

    def _start(self, pod: Object) -> _Pod:
        name = pod["metadata"]["name"]
        security = pod["spec"]["securityContext"]
        (spec,) = pod["spec"]["containers"]
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        mounts = {
            mount["mountPath"]: Mount(self._volume(pod, volumes[mount["name"]]), mount.get("readOnly", False))
            for mount in spec["volumeMounts"]
        }
        environment: dict[str, str] = {}  # filled below, when the pod's address is known
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        read_only = spec["securityContext"]["readOnlyRootFilesystem"]
        container = self._network.add(
            pod["spec"].get("hostname", name),
            Spec(self._image, environment, mounts, user, security["fsGroup"], read_only),
            listed=False,
        )
        environment |= self._variables(pod, container.address)
        command = [expand_variables(word, environment) for word in [*spec["command"], *spec["args"]]]
        container.start(command)
        return _Pod(name, container, command)

    def _variables(self, pod: Object, address: str) -> dict[str, str]:
        fields = {
            "metadata.name": pod["metadata"]["name"],
            **{f"metadata.labels['{key}']": value for key, value in pod["metadata"]["labels"].items()},
            "spec.nodeName": pod["spec"]["nodeName"],
            "status.podIP": address,
            "status.hostIP": self._network.host_address,
        }
        variables: dict[str, str] = {}
        for variable in pod["spec"]["containers"][0]["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = fields[path]
                case {"secretKeyRef": {"name": secret, "key": key}}:
                    value = self._secret(secret)[key].decode()
                case _:
                    value = expand_variables(variable["value"], variables)
            variables[variable["name"]] = value
        return variables

    def _secret(self, name: str) -> dict[str, bytes]:
        data = self._api.request("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _volume(self, pod: Object, volume: Object) -> Path:
        """Return a volume's folder. Like the kubelet's, it belongs to root and to the pod's fsGroup."""
        group = pod["spec"]["securityContext"]["fsGroup"]
        if "hostPath" in volume:
            return self.host_path(pod["spec"]["nodeName"], volume["hostPath"]["path"])
        if "persistentVolumeClaim" in volume:
            claim = volume["persistentVolumeClaim"]["claimName"]
            folder = self._network.volume(claim, 0, group, 0o2775)
            self._network.volume(f"{claim}/lost+found", 0, group, 0o2770)  # as on any ext4 disk
            return folder
        folder = self._network.volume(f"{pod['metadata']['uid']}-{volume['name']}", 0, group, 0o2777)
        if "secret" in volume:
            _project(folder, self._secret(volume["secret"]["secretName"]), volume["secret"])
        elif "configMap" in volume:
            data = self._api.request("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")["data"]
            _project(folder, {key: text.encode() for key, text in data.items()}, volume["configMap"])
        return folder


def expand_variables(text: str, variables: Mapping[str, str]) -> str:
    """Replace `$(NAME)` and `$$` as Kubernetes does. An unknown name stays."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)


def _project(folder: Path, files: Mapping[str, bytes], source: Mapping[str, Any]) -> None:
    """Write the files of a Secret or a ConfigMap. As in Kubernetes, the visible names are links into `..data`."""
    (folder / "..data").mkdir()
    for item in source.get("items") or [{"key": key, "path": key} for key in files]:
        path = folder / "..data" / item["path"]
        path.write_bytes(files[item["key"]])
        path.chmod(source["defaultMode"])
        (folder / item["path"]).symlink_to(path.relative_to(folder))
