"""Schemas by their number."""

from __future__ import annotations

import json

from tests.support.registry.registry_api import Api

INNER = '{"type":"record","name":"Inner","fields":[]}'
OUTER = '{"type":"record","name":"Outer","fields":[{"name":"i","type":"Inner"}]}'


def test_subjects_versions_and_ids_are_listed(api: Api) -> None:
    api.register("inner", INNER)
    api.register("a%2Fb", OUTER, references=[{"name": "Inner", "subject": "inner", "version": 1}])
    api.register("c", INNER)
    assert api.get("/subjects") == ["a/b", "c", "inner"]
    assert api.get("/subjects?subjectPrefix=a&limit=5") == ["a/b"]
    assert api.get("/subjects?offset=1&limit=1") == ["c"]
    assert api.get("/subjects/inner/versions/1/referencedby") == [2]
    assert api.get("/subjects/a%2Fb/versions/1")["references"] == [{"name": "Inner", "subject": "inner", "version": 1}]
    assert api.get("/subjects/inner/versions/1/schema") == json.loads(INNER)
    assert api.get("/schemas/ids/1/schema") == json.loads(INNER)
    assert api.get("/schemas/ids/1/subjects") == ["c", "inner"]
    assert api.get("/schemas/ids/1/versions?subject=c") == [{"subject": "c", "version": 1}]
    assert [each["subject"] for each in api.get("/schemas?latestOnly=true&offset=1")] == ["c", "inner"]
    assert set(api.get("/schemas/types")) == {"AVRO", "JSON", "PROTOBUF"}
    assert api.get("/") == {}
    assert api.get("/v1/metadata/id")["scope"]["clusters"]["kafka-cluster"] == "the-cluster"


def test_the_subject_says_which_context_is_meant(api: Api) -> None:
    api.register("s", '"int"')
    api.register(":.lab:t", '"long"')
    assert api.get("/schemas/ids/1?subject=s") == {"schema": '"int"'}
    assert api.get("/schemas/ids/1?subject=t") == {"schema": '"long"'}
    assert api.get("/schemas/ids/1?subject=:.lab:") == {"schema": '"long"'}
    assert api.get("/schemas/ids/1/subjects?subject=t") == [":.lab:t"]
