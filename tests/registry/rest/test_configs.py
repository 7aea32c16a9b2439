"""Levels and modes, as clients ask for them."""

from __future__ import annotations

from tests.support.registry.registry_api import Api


def test_levels_and_modes_are_set_read_and_deleted(api: Api) -> None:
    assert api.get("/config") == {"compatibilityLevel": "BACKWARD"}
    assert api.ask("GET", "/config/s") == (404, 40408)
    assert api.get("/config/s?defaultToGlobal=true") == {"compatibilityLevel": "BACKWARD"}
    assert api.ask("PUT", "/config/s", {"compatibility": "FULL"}) == (200, {"compatibility": "FULL"})
    assert api.get("/config/s") == {"compatibilityLevel": "FULL"}
    assert api.ask("DELETE", "/config/s") == (200, {"compatibilityLevel": "FULL"})
    assert api.ask("PUT", "/config", {"compatibility": "x"}) == (422, 42203)
    assert api.get("/mode") == {"mode": "READWRITE"}
    assert api.ask("GET", "/mode/s") == (404, 40409)
    assert api.ask("PUT", "/mode/s?force=False", {"mode": "IMPORT"}) == (200, {"mode": "IMPORT"})
    assert api.register("s", '"int"', id=100, version=4) == 100
    assert api.ask("DELETE", "/mode/s") == (200, {"mode": "IMPORT"})
    assert api.get("/mode/s?defaultToGlobal=true") == {"mode": "READWRITE"}


def test_the_default_context_has_the_settings_of_all(api: Api) -> None:
    assert api.ask("PUT", "/config/:.:", {"compatibility": "FORWARD"}) == (200, {"compatibility": "FORWARD"})
    assert api.get("/config") == {"compatibilityLevel": "FORWARD"}
    assert api.ask("DELETE", "/config/:.:") == (200, {"compatibilityLevel": "FORWARD"})
    assert api.ask("PUT", "/mode", {"mode": "READONLY"})[0] == 200
    assert api.get("/mode/:.:") == {"mode": "READONLY"}
    assert api.ask("PUT", "/mode", {"mode": None}) == (200, {"mode": None})
    assert api.get("/mode") == {"mode": "READWRITE"}
    assert api.ask("PUT", "/mode", {}) == (422, 42204)


def test_readonly_override_applies_to_every_subject(api: Api) -> None:
    api.ask("PUT", "/mode", {"mode": "READONLY_OVERRIDE"})
    assert api.get("/mode/s") == {"mode": "READONLY_OVERRIDE"}
