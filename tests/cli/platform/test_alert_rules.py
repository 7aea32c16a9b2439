"""Alert rules in a platform file: their mistakes, and a secured platform with a real Alertmanager."""

import json
import os
import signal
import subprocess
import sys
import tomllib
from contextlib import closing
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from moldau.cli.common.platform_file import InvalidPlatform, parse_platform, without_sections
from moldau.cli.platform.parts.part_commands import prepare
from moldau.cli.platform.ports import PortReservations
from moldau.cli.platform.wiring import wire
from tests.support.apps.platform_project import BROKER, FILE_SOURCE, Project
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.deploy.alertmanager import running_alertmanager

RECENT = "_timestamp > now() - INTERVAL '5 minutes'"
SQL = f'sql = "SELECT a FROM logs WHERE {RECENT}"'
DECLARED = "CREATE TABLE logs (a TEXT, timestamp BIGINT);"

SECURED = f"""
acls = ["allow User:alerts read,delete on group prefixed alerts-"]
{BROKER.replace('"127.0.0.1:0"', '"SASL_PLAINTEXT://127.0.0.1:0"')}
"sasl.enabled.mechanisms" = "SCRAM-SHA-512,PLAIN"
"listener.name.sasl_plaintext.plain.sasl.jaas.config" = '''
org.apache.kafka.common.security.plain.PlainLoginModule required user_root="root-secret";'''
"authorizer.class.name" = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
"super.users" = "User:root"

[client]
"sasl.mechanism" = "PLAIN"
"sasl.username" = "root"
"sasl.password" = "root-secret"

[connect]
listener = 0
{FILE_SOURCE}
[users.alerts]
password = {{env = "ALERTS_PASSWORD"}}

[[roles]]
principal = "User:alerts"
role = "stream-program"
name = "alerts"
reads = ["logs"]
"""
ALERTS = """
[alerts]
"sasl.mechanism" = "SCRAM-SHA-512"
"sasl.username" = "alerts"
"sasl.password" = "${env:ALERTS_PASSWORD}"
"settle.ms" = 0
"interval.ms" = 100
receiver = { type = "alertmanager", url = "${env:ALERTMANAGER}" }

[alerts.errors]
sql = '''
SELECT service, count(*) FROM logs
WHERE to_timestamp(timestamp / 1000) > now() - INTERVAL '1 hour'
GROUP BY service HAVING count(*) FILTER (severity = 'error') > count(*) / 2'''
labels.team = "shop"
"""


def alerts_spec(text, overrides=()):
    file = parse_platform("platform.toml", tomllib.loads(f"[broker]\nlistener = 0\n{text}"), overrides, {})
    with closing(PortReservations()) as ports:
        return wire(file, ports).specs["alerts"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("[alerts.a]\nquery = 'x'", "alerts.a.sql: is missing"),
        (f"[alerts.'a b']\n{SQL}", "alerts.a b: a rule's name must have"),
        (f"[alerts.a]\n{SQL}\nfor = 5", "alerts.a.for: '5' is not a duration such as"),
        (f"[alerts.a]\n{SQL}\nlabel.team = 'x'", "alerts.a.label.team: unknown key; valid keys are sql, for, labels"),
        (f"[alerts.a]\n{SQL}\nlabels.'on-call' = 'x'", "alerts.a.labels.on-call: the name must consist of"),
        (f"[alerts.a]\n{SQL}\nreceiver = 'http://h/secret'", "alerts.a.receiver: must be a table"),
        (f"[alerts.a]\n{SQL}\nreceiver.url = 'http://h/secret'", 'alerts.a.receiver.type: must be "alertmanager"'),
        ("[alerts.receiver]\ntype = 'chat'\nurl = 'h/secret'", "alerts.receiver.url: it is not http://"),
        ("[alerts.receiver]\ntype = 'chat'\nurl = '${env:UNSET_HOOK}'", "alerts.receiver.url: "),
        ("[alerts.receiver]\ntype = 'chat'\nuri = 'http://h/secret'", "alerts.receiver.uri: unknown key"),
        ("[alerts]\n'rows.max' = 0", "alerts.rows.max: "),
        ("[alerts]\n'setle.ms' = 0", "alerts.setle.ms: "),
        ("[alerts.a]\nsql = 'SELECT a FROM logs WHERE ('", "alerts.a.sql: line 1, column "),
        ("[alerts.a]\nsql = 'DELETE FROM logs'", "alerts.a.sql: line 1, column 1: a rule must end with a SELECT"),
        ("[alerts.a]\nsql = 'CREATE MATERIALIZED VIEW v AS FROM logs; FROM v'", "only CREATE TABLE, CREATE VIEW"),
        (f"[alerts.a]\nsql = '''{DECLARED}\nSELECT b FROM logs'''", "line 2, column 8: there is no column b"),
        (f"[alerts.a]\nsql = '{DECLARED} SELECT a FROM logs'", "its alerts would never resolve"),
        (f"[alerts.a]\nsql = '{DECLARED} FROM logs WHERE timestamp > now()'", "write to_timestamp(timestamp / 1000)"),
        (f"[alerts.a]\nsql = '{DECLARED} SELECT a FROM logs GROUP BY a'\nlabels.a = 'x'", "a second label named a"),
    ],
)
def test_a_mistake_is_reported_with_its_key_and_without_secrets(text, problem):
    problems = prepare(alerts_spec(text))[0].problems
    assert problem in problems[0]
    assert "secret" not in "".join(problems)


@pytest.mark.slow
def test_a_rule_names_its_inputs_and_keeps_the_reference_to_its_secret(monkeypatch):
    monkeypatch.setenv("HOOK", "https://chat.example.com/secret")
    sql = "WITH own AS (FROM latest('stock')) SELECT * FROM own JOIN shop.items USING (id), logs"
    text = f'[alerts.security]\nsql = "{sql}"\nreceiver = {{ type = "chat", url = "${{env:HOOK}}" }}'
    spec = alerts_spec(text, [("alerts.security.for", "1h30m")])
    assert (spec.rules["security"]["receiver.url"], spec.rules["security"]["for"]) == ("${env:HOOK}", "1h30m")
    checked, _ = prepare(spec)
    assert (checked.problems, sorted(checked.inputs)) == ([], ["logs", "shop.items", "stock"])


def test_a_single_rule_cannot_be_left_out():
    with pytest.raises(InvalidPlatform, match="would count as removed"):
        without_sections("platform.toml", tomllib.loads(f"[alerts.a]\n{SQL}"), ["alerts.a"])


@pytest.mark.prove
def test_alertmanager_follows_a_secured_platform_through_an_outage_a_kill_and_a_removal(tmp_path):
    project = Project(tmp_path / "project", SECURED + ALERTS)
    address = f"127.0.0.1:{free_port()}"
    variables = {"ALERTS_PASSWORD": "alerts-secret", "ALERTMANAGER": f"http://{address}"}
    config = {"route": {"receiver": "nobody"}, "receivers": [{"name": "nobody"}]}

    def log(*lines):
        with (project.directory / "logs" / "app.log").open("a") as file:
            file.writelines(f"level={severity} service={service} msg=text\n" for service, severity in lines)

    def active():
        with urlopen(f"http://{address}/api/v2/alerts", timeout=30) as response:
            return {alert["labels"]["service"]: alert for alert in json.load(response)}

    def health():
        command = [sys.executable, "-m", "moldau", "status", str(project.directory), "--output=json"]
        report = json.loads(subprocess.run(command, env=clean_environment(), capture_output=True).stdout)
        return next(part["health_reason"] for part in report["parts"] if part["part"] == "alerts")

    with project.cleaned_up():
        log(("pay", "error"), ("cart", "error"))
        project.start(**variables)
        project.wait_for(lambda: health() == "the notifications of errors are not delivered", "the outage is shown")
        with pytest.raises(HTTPError, match="401") as raised:
            urlopen(f"{project.addresses['alerts']}/status", timeout=30)
        raised.value.close()
        with running_alertmanager(tmp_path, config, address):
            project.wait_for(lambda: active().keys() == {"pay", "cart"}, "the delivery")
            before = active()["pay"]
            assert before["labels"] == {"alertname": "errors", "service": "pay", "team": "shop"}
            assert before["annotations"] == {"count_star": "1"}

            os.kill(project.pid_of("alerts"), signal.SIGKILL)
            log(("cart", "info"), ("mail", "error"))
            project.wait_for(lambda: active().keys() == {"pay", "mail"}, "the changes after the kill")
            assert active()["pay"]["startsAt"] == before["startsAt"]
            assert project.stop() == 0

            (project.directory / "platform.toml").write_text(SECURED)
            project.start(**variables)
            project.wait_for(lambda: not active(), "the resolutions of the removed rule")
            project.wait_for(lambda: not (project.directory / ".moldau" / "alerts.json").exists(), "the cleanup")
            assert project.stop() == 0
