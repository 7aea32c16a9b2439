"""A real control plane of Kubernetes on loopback, and Helm with our chart. `kubelet` runs the pods."""

from __future__ import annotations

import http.client
import json
import secrets
import ssl
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Self

from tests.support.brokers.ports import free_port
from tests.support.deploy import programs
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.security.certificates import OURS, authority, issued
from tests.support.waiting import wait_until

CHART = DEPLOY / "helm" / "moldau"
NAMESPACE = "streaming"
RELEASE = "my"
NAME = "my-moldau"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,deployment,replicaset,daemonset,job,endpointslice,disruption,serviceaccount,garbagecollector"
# The namespace reports a pod that is not "restricted" in the sense of the Pod Security Standards.
POD_SECURITY = {"pod-security.kubernetes.io/warn": "restricted"}

Object = dict[str, Any]


class ControlPlane:
    """etcd and kube-apiserver with an empty namespace. Leaving the context ends all processes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = free_port()
        self._token = secrets.token_hex()
        self.url = f"https://127.0.0.1:{self._port}"
        self._tls = ssl.create_default_context(cadata=authority(OURS).certificate.decode())
        self._kubeconfig = directory / "kubeconfig"
        self._processes = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as on_error:
            on_error.push(self)
            self._start_server()
            self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": POD_SECURITY}})
            for kind in ("PodMonitor", "PrometheusRule"):
                self._define_operator_kind(kind)
            on_error.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._processes.close()

    def start_controllers(self) -> None:
        """Start the controllers that create pods and the endpoints of Services."""
        options = [f"--kubeconfig={self._kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *options, f"--controllers={CONTROLLERS}")

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Send a request, and return the response. Raise AssertionError if the server rejects it."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        with closing(http.client.HTTPSConnection("127.0.0.1", self._port, timeout=60, context=self._tls)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 300, f"{method} {path}: {text}"
        result: Object = json.loads(text)
        return result

    def run(self, program: str, *arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run helm or kubectl to its end."""
        command = [programs.need(program), *arguments]
        return subprocess.run(command, input=text, env=self._environment(), capture_output=True, text=True, timeout=200)

    def start(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a program. Its output goes to PROGRAM.log."""
        command = [programs.need(program), *arguments]
        with (self._directory / f"{program}.log").open("ab") as log:
            process = subprocess.Popen(command, env=self._environment(), stdout=log, stderr=log)
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        return process

    def chart_arguments(self, values: Mapping[str, Any]) -> list[str]:
        """Return the arguments of `helm install`, `upgrade` and `template` for the chart with these values."""
        path = self._directory / "values.json"
        path.write_text(json.dumps(values))
        return [RELEASE, str(CHART), f"--values={path}"]

    def _environment(self) -> dict[str, str]:
        """Nothing of the user's configuration is passed on, so no program can reach another cluster."""
        return {"HOME": str(self._directory), "KUBECONFIG": str(self._kubeconfig)}

    def _start_server(self) -> None:
        directory = self._directory
        etcd = f"http://127.0.0.1:{free_port()}"
        pair = issued("kube-apiserver", "127.0.0.1")
        (directory / "server.key").write_bytes(pair.key)
        (directory / "server.crt").write_bytes(pair.certificate)
        (directory / "ca.crt").write_bytes(authority(OURS).certificate)
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        cluster = {"server": self.url, "certificate-authority": "ca.crt"}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self._kubeconfig.touch(0o600)
        self._kubeconfig.write_text(json.dumps(kubeconfig))
        self.start(
            "etcd",
            f"--data-dir={directory}/etcd",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
        )
        server = self.start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--secure-port={self._port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={directory}/server.crt",
            f"--tls-private-key-file={directory}/server.key",
            f"--token-auth-file={directory}/tokens",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost",
            f"--service-account-key-file={directory}/server.crt",
            f"--service-account-signing-key-file={directory}/server.key",
            "--service-cluster-ip-range=10.96.0.0/24,fd00:96::/112",
        )

        def is_ready() -> bool:
            assert server.poll() is None
            return self.run("kubectl", "get", "--raw=/readyz").returncode == 0

        wait_until(is_ready, "kube-apiserver is ready")

    def _define_operator_kind(self, kind: str) -> None:
        """Define one of Prometheus Operator's kinds. We do not have its schema, so any content is accepted."""
        group = "monitoring.coreos.com"
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        self.request("POST", path, {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
        wait_until(lambda: self.run("kubectl", "get", plural).returncode == 0)
