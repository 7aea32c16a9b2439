"""Stack traces stay with their line, and nothing else does."""

from __future__ import annotations

import traceback
from pathlib import Path

import pytest

from moldau.connect import BadSettings
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics

JAVA = [
    """2026-12-26 10:15:00 ERROR [main] o.e.Orders - cannot save
org.example.StoreException: no connection
  Detail: pool is empty
\tat org.example.Store.save(Store.java:12) ~[app.jar:1.0]
\tat java.base/java.lang.Thread.run(Thread.java:833)
\tSuppressed: java.io.IOException: closed
\t\tat org.example.Pool.close(Pool.java:7)
Caused by: java.net.ConnectException
\tat org.example.Pool$1.<init>(Native Method)
\t... 2 common frames omitted""",
    'Exception in thread "main" java.lang.IllegalStateException: no\n\tat Main.main(Main.java:3)',
    "java.lang.NullPointerException\n\tat Main.main(Main.java:4)",
    "ERROR Application run failed\n\norg.example.BeanError: none\n\tat org.example.App.main(App.java:9)\n",
]
GO = [
    """panic: assignment to entry in nil map [recovered]
\tpanic: again
[signal SIGSEGV: segmentation violation code=0x1 addr=0x0 pc=0x48f2c4]

goroutine 1 [running]:
main.(*Server).handle(0xc000010000, {0x4b8f40, 0x3})
\t/src/main.go:12 +0x1d
example.org/a-b/v2.Map[...](...)
\t/src/map.go:3

goroutine 18 gp=0xc000002380 m=nil [chan receive, 5 minutes]:
main.main.func1()
\t/src/main.go:20 +0x2b
created by main.main in goroutine 1
\t/src/main.go:19 +0x3c
exit status 2""",
    "fatal error: all goroutines are asleep - deadlock!\n\ngoroutine 1 [select]:\nmain.main()\n\t/src/main.go:4 +0x17",
    "10:15:00 http: panic serving: boom\ngoroutine 7 [running]:\nnet/http.(*conn).serve()\n\t/go/server.go:1",
]


def python_traces() -> list[str]:
    def raised(error: BaseException, cause: BaseException | None = None, during: BaseException | None = None) -> str:
        try:
            raise error
        except BaseException:
            error.__context__ = during
            if cause is not None:
                error.__cause__ = cause
        return "ERROR:root:failed\n" + "".join(traceback.format_exception(error)).removesuffix("\n")

    inner = KeyError("a")
    raised(inner)
    return [
        raised(ValueError("b"), cause=inner),
        raised(KeyboardInterrupt(), during=inner),
        raised(ExceptionGroup("several", [inner, TypeError("d")]), during=inner),
    ]


def records(tmp_path: Path, text: str, rules: str) -> list[str]:
    (tmp_path / "app.log").write_text(f"{text}\n")
    source = FileSource("c", {"file": str(tmp_path / "app.log"), "topic": "t", "multiline.rules": rules})
    source.once = True
    topics = MemoryTopics()
    topics.run(source)
    return [each.value for each in topics.records]


@pytest.mark.parametrize("with_others", [False, True])
@pytest.mark.parametrize(("language", "traces"), [("java", JAVA), ("go", GO), ("python", python_traces())])
def test_each_trace_is_one_record(tmp_path: Path, language: str, traces: list[str], with_others: bool) -> None:
    expected = [
        *traces,
        "INFO: at the end",
        "  indented",
        "call(it)",
        "ValueError: only mentioned",
        *traces[:1],
        "last",
    ]
    assert records(tmp_path, "\n".join(expected), "java,python,go" if with_others else language) == expected


@pytest.mark.parametrize("settings", [{"multiline.rules": "ruby"}, {"multiline.rules": "go", "multiline.start": "^2"}])
def test_unknown_or_conflicting_rules_are_rejected(settings: dict[str, str]) -> None:
    with pytest.raises(BadSettings, match=r"multiline\.rules"):
        FileSource("c", {"file": "a", "topic": "t", **settings})
