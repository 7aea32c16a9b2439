"""Each error names its next step."""

from __future__ import annotations

import pytest

import moldau.streams
from moldau.streams import errors
from moldau.streams.errors import MissingExtra, MissingSourceTopic, StateMismatch


def test_errors_name_the_command_that_fixes_them() -> None:
    assert "moldau topic create views" in str(MissingSourceTopic("views"))
    assert "moldau streams reset" in str(StateMismatch("counts", "it is another"))


def test_without_the_extra_a_program_can_be_written_but_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(errors, "find_spec", lambda name: None)
    app = moldau.streams.App("test")
    app.stream("words", value=str)
    with pytest.raises(MissingExtra, match=r"pip install .*polars"):
        app.run()


@pytest.mark.parametrize("method", ["peek", "foreach"])
def test_an_async_function_is_rejected_in_the_name_of_the_called_method(method: str) -> None:
    async def notify(word: str) -> None: ...

    words = moldau.streams.App("test").stream("words", value=str)
    with pytest.raises(TypeError, match=f"the function of {method} is an `async def`"):
        getattr(words, method)(notify)
