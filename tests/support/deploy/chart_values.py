"""The combinations of values with which the Helm chart is tested."""

from __future__ import annotations

import json
from typing import Any

from tests.support.deploy.kubelet import EXTERNAL_NAME

CONNECTOR = json.dumps({"name": "lines", "connector.class": "FileStreamSource", "file": "/etc/hosts", "topic": "lines"})
PAGES = """from moldau.streams import App, count

app = App("pages")
app.stream("views").group_by("page").aggregate("per-page", views=count())
"""
PROGRAM: dict[str, Any] = {"app": "pages:app", "files": {"pages.py": PAGES}}
OUTSIDE = "node-{id}.example.org"
SECURE: dict[str, Any] = {
    "tls": {"enabled": True, "secretName": "certificate"},
    "sasl": {"enabled": True, "secretName": "users"},
    "config": {"min.insync.replicas": 2, "auto.create.topics.enable": True},
    "external": {"enabled": True, "host": OUTSIDE, "annotations": {EXTERNAL_NAME: OUTSIDE}},
    "registry": {"enabled": True, "ingress": {"host": "schemas.example.org"}},
    "console": {"enabled": True},
    "connect": {"enabled": True, "connectors": {"lines.json": CONNECTOR}},
}
SECURE_NODES = {"tls": SECURE["tls"], "sasl": SECURE["sasl"]}
VALUES: dict[str, dict[str, Any]] = {
    "as it is": {},
    "one node": {"replicas": 1, "controllers": 1},
    "five nodes": {"replicas": 5, "storage": {"storageClassName": "fast"}, "spreadBy": ""},
    "one controller": {"controllers": 1, "scaleDown": {"throttle": "50MB"}, **SECURE_NODES},
    "everything": {**SECURE, "metrics": {"podMonitor": True}},
    "registry without https": {**SECURE, "registry": {"enabled": True, "https": False}},
    "logs and workers": {
        "replicas": 1,
        "controllers": 1,
        "sasl": SECURE["sasl"],
        "connect": {"enabled": True, "cluster": True, "replicas": 2},
        "logs": {"enabled": True, "loginSecretName": "collector", "config": {"parser": "auto", "batch.size": 1000000}},
    },
    "programs": {
        **SECURE_NODES,
        "metrics": {"podMonitor": True},
        "programs": {
            "pages": {**PROGRAM, "loginSecretName": "pages"},
            "shop": {
                "app": "shop.sql",
                "image": "registry.example.org/shop:2",
                "replicas": 3,
                "args": ["--processes=2"],
                "settings": {
                    "moldau.standby": False,
                    "moldau.state.memory.bytes": 1 << 32,
                    "client.id": "it's $(HOME)",
                },
                "storage": {"size": "50Gi", "storageClassName": "fast"},
                "loginSecretName": "shop",
                "certificateSecretName": "shop-https",
            },
        },
    },
    "IPv6": {
        "ipFamilies": ["IPv6"],
        "controllers": 1,
        "replicas": 2,
        "storage": {"format": "always"},
        "external": {"enabled": True, "type": "NodePort", "port": 30020},
        "registry": {"enabled": True},
        "connect": {"enabled": True, "cluster": True, "replicas": 2},
        "programs": {"pages": PROGRAM},
    },
    "dual stack": {
        **SECURE,
        "ipFamilies": ["IPv4", "IPv6"],
        "programs": {"pages": {**PROGRAM, "loginSecretName": "pages"}},
    },
    "two consoles": {
        "sasl": SECURE["sasl"],
        "console": {
            "enabled": True,
            "replicas": 2,
            "serviceAnnotations": {"team": "data"},
            "ingress": {
                "host": "kafka.example.org",
                "annotations": {"nginx.ingress.kubernetes.io/affinity-mode": "balanced"},
            },
        },
    },
    "logs with metadata": {"logs": {"enabled": True, "metadata": {"enabled": True, "annotations": ["team/*"]}}},
    "logs of Docker": {"logs": {"enabled": True, "runAsRoot": True, "extraHostPaths": ["/var/lib/docker/containers"]}},
    "without logins": {"console": {"enabled": True}, "registry": {"enabled": True}},
    "a company's cluster": {
        "fullnameOverride": "my-moldau",
        "clusterId": "MkU3OEVBNTcwNTJENDM2Qk",
        "storage": {"format": "never"},
        "config": {"log.retention.hours": 168, "log.segment.bytes": 1073741824, "compression.type": "zstd"},
        "external": {"enabled": True, "type": "NodePort", "port": 30010},
        "sasl": {"enabled": True, "secretName": "logins", "secretKey": "admin-password"},
        "affinity": {
            "podAntiAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": [
                    {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "moldau"}}}
                ]
            }
        },
        "topologySpreadConstraints": [
            {
                "maxSkew": 1,
                "topologyKey": "topology.kubernetes.io/zone",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": {"matchLabels": {"team": "data"}},
            }
        ],
        "priorityClassName": "important",
        "serviceAccountName": "streaming",
        "podLabels": {"team": "data"},
        "extraEnv": [{"name": "TZ", "value": "Europe/Berlin"}],
        "extraVolumes": [{"name": "plugins", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "plugins", "mountPath": "/plugins"}],
        "metrics": {"podMonitor": True, "alerts": True, "dashboards": True, "labels": {"release": "monitoring"}},
        "console": {
            "enabled": True,
            "ingress": {"host": "kafka.example.org", "path": "/console", "className": "nginx"},
            "oidc": {
                "issuer": "https://login.example.org",
                "clientId": "moldau",
                "secretName": "console-client",
                "scopes": ["offline_access"],
                "parameters": {"audience": "the team's kafka"},
                "caConfigMap": "company-ca",
            },
        },
        "registry": {"enabled": True, "ingress": {"host": "schemas.example.org", "tlsSecretName": "schemas"}},
    },
}
