"""Users' programs get from today's package what they got from the latest release. `record.py` explains the probes."""

import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.compatibility.comparison import differences, problems
from tests.compatibility.record import PROBES, read_recording, run_probe
from tests.support.brokers.earlier_releases import RELEASES

CORRECTIONS = tomllib.loads(Path(__file__).with_name("corrections.toml").read_text("utf-8")).get("correction", [])
PROBES_IN_TIERS = [pytest.param(name, marks=getattr(pytest.mark, probe.tier)) for name, probe in PROBES.items()]

output_today = cache(run_probe)


def fail_if_any(lines, advice):
    if lines:
        pytest.fail("\n".join([*lines, advice]), pytrace=False)


@pytest.mark.parametrize("name", PROBES_IN_TIERS)
def test_the_output_is_that_of_the_latest_release(name):
    actual = differences(name, read_recording(name), output_today(name), allows_additions=PROBES[name].allows_additions)
    listed = [line for correction in CORRECTIONS for line in correction["differences"] if line.startswith(f"{name}/")]
    fail_if_any(
        problems(list(actual), listed),
        "Restore the released output. Only corrected wrong results belong in tests/compatibility/corrections.toml.",
    )


def test_each_correction_has_a_reason_and_names_a_probe():
    for correction in CORRECTIONS:
        assert correction["reason"]
        assert correction["differences"]
        assert {line.partition("/")[0] for line in correction["differences"]} <= PROBES.keys()


@pytest.mark.prove
@pytest.mark.parametrize("name", PROBES)
def test_the_recording_is_that_of_the_latest_release(name):
    lines = list(differences(name, read_recording(name), run_probe(name, RELEASES[-1])))
    fail_if_any(lines, f"Do not edit a recording. Run python -m tests.compatibility.record {name}")


def newly_required(released, today):
    """Return the parameters and flags that a call of the release could omit, but that have no default today."""
    return [
        f"{name}: {parameter} is now required"
        for name in sorted(released.keys() & today.keys())
        for parameter, facts in today[name].items()
        if "default" not in facts and (parameter not in released[name] or "default" in released[name][parameter])
    ]


@pytest.mark.essential
def test_new_parameters_and_flags_are_optional():
    assert newly_required(read_recording("interface"), output_today("interface")) == []


@pytest.mark.essential
def test_new_settings_are_optional():
    today = output_today("settings")
    for owner, released in read_recording("settings").items():
        required = {name for name, default in today.get(owner, {}).items() if default == "<required>"}
        assert required <= released.keys(), owner


@pytest.mark.prove
@pytest.mark.parametrize("release", RELEASES[:-1])
def test_calls_of_earlier_releases_are_still_valid(release):
    released = run_probe("interface", release)
    today = output_today("interface")
    released.pop("moldau.streams.Table.join", None)  # it once took any arguments, and always raised
    assert newly_required(released, today) == []
    for parameters in released.values():
        for facts in parameters.values():
            facts.pop("default", None)  # where releases disagree, the latest one's default applies
    assert list(differences("interface", released, today, allows_additions=True)) == []


def test_unreachable_has_two_public_homes():
    from moldau import eventstore
    from moldau.client.errors import Unreachable

    assert eventstore.Unreachable is Unreachable
