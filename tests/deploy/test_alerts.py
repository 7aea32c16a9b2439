"""Each alert fires where it should and stays silent where it should: Prometheus' own unit tests of rules, made here."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from moldau.cli.services import health_export
from moldau.core.server.metrics.definitions import ALL
from tests.support import requirements
from tests.support.deploy.deploy_files import DEPLOY

ALERTS = DEPLOY / "alerts.yml"
EVERY: list[dict[str, Any]] = [
    rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]
]
RULES = {rule["alert"]: rule for rule in EVERY if "alert" in rule}
# What Prometheus and the rules make themselves, and what workers export.
OTHERS = {"up", "moldau:consumergroup_lag:sum", "moldau_connect_restarts", "moldau_streams_dropped_records"}
OTHERS |= {"moldau_connect_task_gauge", health_export.STATE.name, health_export.SINCE.name}
UNWATCHED = "MoldauNothingScraped"  # has a test of its own: it is about series that are not there
UPLOAD_LAG = "kafka_server_brokertopicmetrics_remotecopylagsegments"
DAY_S = 86400
GB = 1_000_000_000

# Series by their labels beyond job and instance: values from minute 0 on, as promtool writes them.
Series = Mapping[str, str]


class Case(NamedTuple):
    """`ill` fires at a minute; each situation of `well` does not. No other alert fires in either."""

    at: int
    ill: Series
    well: Mapping[str, Series]


def free(now_gb: float, change_gb_an_hour: float) -> Series:
    """An hour of a disk of 1,000 GB."""
    step = change_gb_an_hour * GB / 60
    return {
        'moldau_log_directory_free_bytes{directory="/data"}': f"{now_gb * GB:.0f}{step:+.0f}x60",
        'moldau_log_directory_size_bytes{directory="/data"}': f"{1000 * GB}x60",
    }


def lag(values: str) -> Series:
    return {'kafka_consumergroup_lag_sum{consumergroup="billing",topic="orders"}': values}


def slot(gauge: str, values: str) -> Series:
    return {f'moldau_connect_task_gauge{{connector="shop",task="0",gauge="{gauge}"}}': values}


def tenant(**values: str) -> Series:
    return {f'moldau_tenant_{name}{{tenant="red",limit="max.partitions"}}': each for name, each in values.items()}


def part(state: str, values: str) -> Series:
    labels = 'kind="sink",part="copy"'
    return {
        f'moldau_part_health{{{labels},state="{state}"}}': values,
        f"moldau_part_health_since_seconds{{{labels}}}": "60x9",
        f'moldau_part_problem{{{labels},text="the table is locked"}}': "1x9",
    }


def mirror(**given: str) -> Series:
    values = dict.fromkeys(("problems", "stopped_partitions", "conflicts"), "0x20") | given
    return {f'moldau_mirror_{name}{{mirror="old"}}': series for name, series in values.items()}


CASES: dict[str, Case] = {
    "MoldauMirrorCannotCopy": Case(
        20, mirror(problems="1x20", lag_seconds="0+60x20"), {"the source restarts": mirror(problems="0x17 1x2")}
    ),
    "MoldauMirrorNeedsRepair": Case(
        20, mirror(stopped_partitions="1x19 0", conflicts="0x19 1"), {"repaired": mirror(conflicts="1x9 0x10")}
    ),
    "MoldauMirrorBehind": Case(20, mirror(lag_seconds="0+60x20"), {"a burst": mirror(lag_seconds="0x15 400x4")}),
    "MoldauPartBlocked": Case(3, part("blocked", "0 1x5"), {"it recovered": part("blocked", "1 0x5")}),
    "MoldauPartDegraded": Case(3, part("degraded", "0 1x5"), {"it is idle": part("idle", "1x5")}),
    "MoldauDown": Case(4, {"up": "1 0x5"}, {"it answers": {"up": "1x5"}, "a restart": {"up": "1 0 1x5"}}),
    "MoldauBrokerAway": Case(
        5,
        {"kafka_controller_kafkacontroller_fencedbrokercount": "0 1x9"},
        {"a restart": {"kafka_controller_kafkacontroller_fencedbrokercount": "0 1 1 0x9"}},
    ),
    "MoldauNoActiveController": Case(
        3,
        {"kafka_server_raftmetrics_current_leader": "1 -1x5"},
        {"an election": {"kafka_server_raftmetrics_current_leader": "1 -1 2x5"}},
    ),
    "MoldauOfflinePartitions": Case(
        3,
        {"kafka_controller_kafkacontroller_offlinepartitionscount": "0 4x5"},
        {"none": {"kafka_controller_kafkacontroller_offlinepartitionscount": "0x5"}},
    ),
    "MoldauUnderMinIsr": Case(
        4,
        {"kafka_server_replicamanager_underminisrpartitioncount": "0 2x5"},
        {"a moment": {"kafka_server_replicamanager_underminisrpartitioncount": "0 2 0x5"}},
    ),
    "MoldauUnderReplicated": Case(
        8,
        {"kafka_server_replicamanager_underreplicatedpartitions": "0 3x9"},
        {"a restart": {"kafka_server_replicamanager_underreplicatedpartitions": "0 3 3 3 0x9"}},
    ),
    "MoldauTransactionHangs": Case(
        3,
        {"kafka_server_replicamanager_partitionswithlatetransactionscount": "0 1x5"},
        {"it was aborted": {"kafka_server_replicamanager_partitionswithlatetransactionscount": "1 0x5"}},
    ),
    "MoldauLoopBusy": Case(
        15,
        {"kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent": "0.1x20"},
        {"half busy": {"kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent": "0.5x20"}},
    ),
    "MoldauConnectionsRefused": Case(
        6,
        {"moldau_connections_refused_total": "0+5x9"},
        {"long ago": {"moldau_connections_refused_total": "5x9"}},
    ),
    "MoldauFewDescriptorsLeft": Case(
        8,
        {"process_open_fds": "950x9", "process_max_fds": "1000x9"},
        {"enough": {"process_open_fds": "500x9", "process_max_fds": "1000x9"}},
    ),
    "MoldauLogDirectoryOffline": Case(
        1,
        {"kafka_log_logmanager_offlinelogdirectorycount": "1x2"},
        {"all are online": {"kafka_log_logmanager_offlinelogdirectorycount": "0x2"}},
    ),
    "MoldauWriteFailures": Case(
        3, {"moldau_log_write_failures_total": "0+1x5"}, {"none": {"moldau_log_write_failures_total": "0x5"}}
    ),
    "MoldauDiskWillBeFull": Case(
        55,
        free(450, -25),
        {
            "it fills slowly": free(450, -5),
            "an ample disk with a busy hour": free(900, -40),
            "it empties": free(200, 10),
        },
    ),
    "MoldauDiskFillsUp": Case(8, free(60, 0), {"half is free": free(500, 0)}),
    "MoldauSlowDisk": Case(
        15,
        {"moldau_fsync_seconds_sum": "0+60x20", "moldau_fsync_seconds_count": "0+100x20"},
        {"quick": {"moldau_fsync_seconds_sum": "0+1x20", "moldau_fsync_seconds_count": "0+100x20"}},
    ),
    "MoldauCompactionFails": Case(
        35,
        {"kafka_log_logcleanermanager_uncleanable_partitions_count": "1x40"},
        {"tried again": {"kafka_log_logcleanermanager_uncleanable_partitions_count": "1x10 0x30"}},
    ),
    "MoldauUncleanElection": Case(
        70,
        {"kafka_controller_controllerstats_uncleanleaderelections_total": "_x65 1x10"},
        {"long ago": {"kafka_controller_controllerstats_uncleanleaderelections_total": "1x80"}},
    ),
    "MoldauRemoteStorageBlocked": Case(
        100,
        {"moldau_remote_blocked_partitions": "0 3x100", UPLOAD_LAG: "0+1x100"},
        {"a short outage": {"moldau_remote_blocked_partitions": "0x95 3x5"}},
    ),
    "MoldauRemoteUploadsLag": Case(
        100,
        {UPLOAD_LAG: "0+1x100", "moldau_remote_blocked_partitions": "0x100"},
        {
            "a steady backlog": {UPLOAD_LAG: "5x100"},
            "a large topic was just tiered": {UPLOAD_LAG: "0x45 900-1x55"},
        },
    ),
    "MoldauRemoteRecordsUnreadable": Case(
        7,
        {"moldau_remote_unreadable_partitions": "0 1x9"},
        {"a retry succeeded": {"moldau_remote_unreadable_partitions": "0x5 1 1 0"}},
    ),
    "MoldauRemotePurgeBlocked": Case(
        70,
        {"moldau_remote_purge_blocked": "1x30 0 1x40"},
        {"a short outage": {"moldau_remote_purge_blocked": "0x50 1x20"}},
    ),
    "MoldauBalancerPaused": Case(
        250,
        {'moldau_balancer_state{state="paused"}': "1x100 0 1x150"},
        {
            "two hours of maintenance": {'moldau_balancer_state{state="paused"}': "0x130 1x120"},
            "it is off": {'moldau_balancer_state{state="off"}': "1x250"},
        },
    ),
    "MoldauBalancerProblems": Case(
        65, {"moldau_balancer_problems": "2x30 0 2x35"}, {"solved": {"moldau_balancer_problems": "1x30 0x35"}}
    ),
    "MoldauBalancerMovesStalled": Case(
        20,
        {"moldau_balancer_stalled_moves": "3x20"},
        {"a broker restarted": {"moldau_balancer_stalled_moves": "0x12 3x3 0x5"}},
    ),
    "MoldauCertificateEndsSoon": Case(
        15,
        {'moldau_tls_certificate_end_seconds{listener="OUTSIDE"}': f"{10 * DAY_S}x20"},
        {"a month is left": {'moldau_tls_certificate_end_seconds{listener="OUTSIDE"}': f"{30 * DAY_S}x20"}},
    ),
    "MoldauCertificateEnds": Case(
        1,
        {'moldau_tls_certificate_end_seconds{listener="OUTSIDE"}': f"{DAY_S}x2"},
        {"a week is left": {'moldau_tls_certificate_end_seconds{listener="OUTSIDE"}': f"{7 * DAY_S}x2"}},
    ),
    "MoldauConsumerLagGrows": Case(
        60,
        lag("0+1000x60"),
        {
            "large but steady": lag("5000000x60"),
            "a burst that is worked off": lag("0x20 100000x5 100000-10000x10 0x30"),
            "a job that runs every ten minutes": lag(" ".join(["0+500x9"] * 6)),
            "a mirror catches up": {
                **lag("0+1000x60"),
                'moldau_mirror_topic_lag_seconds{topic="orders"}': "900x55 0x4",
            },
            "one step, then steady": lag("0x30 700x30"),
            "somebody looked at a topic": {
                'kafka_consumergroup_lag_sum{consumergroup="console-consumer-7",topic="orders"}': "0+1000x60"
            },
        },
    ),
    "MoldauDeadLettersBlocked": Case(
        5,
        {"moldau_sharegroup_blocked_dead_letters": "0 3x5"},
        {"a slow election": {"moldau_sharegroup_blocked_dead_letters": "0x4 3"}},
    ),
    "MoldauShareGroupDropsRecords": Case(
        20,
        {"moldau_sharegroup_dropped_records_total": "0x15 1x5"},
        {
            "long ago": {"moldau_sharegroup_dropped_records_total": "0 1x20"},
            "it has dead letters": {"moldau_sharegroup_exhausted_records_total": "0+1x20"},
        },
    ),
    "MoldauShareGroupLosesRecords": Case(
        20,
        {"moldau_sharegroup_deleted_records_total": "0x15 1x5"},
        {"long ago": {"moldau_sharegroup_deleted_records_total": "0 1x20"}},
    ),
    "MoldauTenantNearLimit": Case(
        20,
        tenant(usage="170x20", limit="200x20", rejections_total="0x20"),
        {
            "half is used": tenant(usage="100x20", limit="200x20"),
            "it has no limit": tenant(usage="170x20"),
            "it may have none": tenant(usage="0x20", limit="0x20"),
            "a short peak": tenant(usage="100x14 190x6", limit="200x20"),
        },
    ),
    "MoldauTenantAtLimit": Case(
        20,
        tenant(usage="200x20", limit="200x20", rejections_total="0+1x20"),
        {
            "rejected long ago": tenant(rejections_total="0 5x20"),
            "throttled for a moment": tenant(throttle_seconds_total="0x15 3x5"),
        },
    ),
    "MoldauConnectorFails": Case(
        30,
        {'moldau_connect_restarts{connector="logs",task="0"}': "0+1x30"},
        {"it came back": {'moldau_connect_restarts{connector="logs",task="0"}': "0 1x30"}},
    ),
    "MoldauReplicationSlotLags": Case(
        20,
        slot("slot_lag_bytes", f"{2 * GB}x20"),
        {
            "a large transaction": slot("slot_lag_bytes", f"0x9 {2 * GB}x10"),
            "another gauge": slot("slot_retained_bytes", f"{2 * GB}x20"),
            "it keeps up": slot("slot_lag_bytes", "4000x20"),
        },
    ),
    "MoldauStreamsDropsRecords": Case(
        10,
        {'moldau_streams_dropped_records{program="views",reason="late"}': "0+3x10"},
        {
            "none since": {'moldau_streams_dropped_records{program="views",reason="late"}': "3x10"},
            "an inner join": {'moldau_streams_dropped_records{program="views",reason="unmatched"}': "0+3x10"},
        },
    ),
}


def test_every_alert_has_a_case_and_says_what_to_do() -> None:
    assert {*CASES, UNWATCHED} == set(RULES)
    for name, rule in RULES.items():
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert set(rule["annotations"]) - {"description"} == {"summary", "action"}, name


def test_brokers_export_what_the_rules_name() -> None:
    exported = OTHERS | {metric.name for metric in ALL}
    exported |= {f"{metric.name}_{part}" for metric in ALL if metric.kind == "histogram" for part in ("sum", "count")}
    bare = re.sub(r'"[^"]*"', "", " ".join(rule["expr"] for rule in EVERY))
    named = set(re.findall(r"\b(?:up\b|(?:process|kafka|moldau)[\w:]+)", bare))
    assert len(named) > 20
    assert named <= exported


@pytest.mark.external
def test_each_alert_fires_only_in_its_failure_case(tmp_path: Path) -> None:
    """Each situation is a job of its own, so that one run of the rules is enough for all."""
    promtool = requirements.need("promtool")
    series: list[dict[str, str]] = []
    questions: list[dict[str, Any]] = []

    def add(job: str, found: Series, at: int, fires: set[str], used: set[str]) -> None:
        series.extend({"series": labelled(key, job), "values": values} for key, values in found.items())
        expected = [{"labels": f'{{alertname="{each}"}}', "value": 1} for each in sorted(fires)]
        for more in ("", *(f",{label}!=''" for label in sorted(used))):
            firing = f'count by (alertname) (ALERTS{{alertstate="firing",job="{job}"{more}}})'
            questions.append({"expr": firing, "eval_time": f"{at}m", "exp_samples": expected})

    for name, case in CASES.items():
        # Labels that the alert's texts name have to be there.
        used = set(re.findall(r"\$labels\.(\w+)", str(RULES[name]["annotations"])))
        add(f"moldau, {name}", case.ill, case.at, {name}, used)
        for situation, found in case.well.items():
            add(f"moldau, {name}: {situation}", found, case.at, set(), set())
    check(promtool, tmp_path, series, questions)


@pytest.mark.external
def test_brokers_that_nobody_scrapes_are_noticed(tmp_path: Path) -> None:
    firing = {"expr": f'count(ALERTS{{alertname="{UNWATCHED}",alertstate="firing"}})', "exp_samples": []}
    fired = {"labels": "{}", "value": 1}
    questions = [{**firing, "eval_time": "9m"}, {**firing, "eval_time": "20m", "exp_samples": [fired]}]
    series = [{"series": 'up{job="moldau",instance="broker:9644"}', "values": "1x9 _x20"}]
    check(requirements.need("promtool"), tmp_path, series, questions)


@pytest.mark.external
def test_the_growing_lag_of_a_share_group_is_noticed(tmp_path: Path) -> None:
    names = [f'moldau_sharegroup_lag{{group="workers",topic="jobs",partition="{index}"}}' for index in range(2)]
    series = [{"series": labelled(name, "moldau"), "values": "0+1000x60"} for name in names]
    firing = 'count(ALERTS{alertname="MoldauConsumerLagGrows",alertstate="firing",consumergroup="workers"})'
    question = {"expr": firing, "eval_time": "60m", "exp_samples": [{"labels": "{}", "value": 1}]}
    check(requirements.need("promtool"), tmp_path, series, [question])


@pytest.mark.external
def test_the_alert_for_a_blocked_part_says_since_when_and_why(tmp_path: Path) -> None:
    series = [{"series": labelled(key, "moldau"), "values": values} for key, values in part("blocked", "1x5").items()]
    labels = {"job": "moldau", "instance": "broker:9644", "kind": "sink", "part": "copy", "severity": "critical"}
    texts = {
        "summary": "sink copy is blocked since 1970-01-01 00:01:00 +0000 UTC",
        "description": "the table is locked",
    }
    alert = {"exp_labels": labels, "exp_annotations": RULES["MoldauPartBlocked"]["annotations"] | texts}
    question = {"alertname": "MoldauPartBlocked", "eval_time": "3m", "exp_alerts": [alert]}
    check(requirements.need("promtool"), tmp_path, series, [question], "alert_rule_test")


def check(promtool, folder, series, questions, kind="promql_expr_test") -> None:
    """Have Prometheus answer them."""
    path = folder / "tests.yml"
    test = {"interval": "1m", "input_series": series, kind: questions}
    path.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": [test]}))
    done = subprocess.run([promtool, "test", "rules", str(path)], capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr


def labelled(series: str, job: str) -> str:
    name, _, labels = series.rstrip("}").partition("{")
    return f'{name}{{job="{job}",instance="broker:9644"{"," if labels else ""}{labels}}}'
