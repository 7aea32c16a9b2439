"""Every tutorial and sample runs as it stands, and a wrong one is noticed."""

import subprocess

import pytest

from tests.manual.fragments import check_fragment
from tests.manual.reader import patched, samples_of
from tests.manual.run import isolated, run_isolated
from tests.manual.shell import missing_line
from tests.support import requirements
from tools.manual.pages import DOCS, ROOT, manual_pages

PAGES = [page for page in (ROOT / "README.md", *manual_pages()) if samples_of(page)]


def follow(page, docs=DOCS):
    requirements.need("unshare")
    if subprocess.run(isolated("true"), capture_output=True).returncode:
        requirements.unavailable("network namespaces")
    done = run_isolated(page, docs=docs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode and requirements.MISSING in done.stdout:
        requirements.unavailable(done.stdout.rpartition(requirements.MISSING)[2].strip())
    return done


@pytest.mark.external
@pytest.mark.timeout(900)
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_page_runs_as_shown(page):
    done = follow(page)
    assert done.returncode == 0, done.stdout


@pytest.mark.external
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("```console\n$ echo 1\n2\n```", "no line '2'"),
        ("```console\n$ false | cat\n```", "exit code 1"),
        ("<!-- test: fails -->\n```console\n$ true\n```", "exit code 0"),
        ("<!-- test: background -->\n```console\n$ true\nready\n```", "ended without the line"),
        ("```python\nOrder()\n```", "NameError"),
        ('```python\nprint(1)\n```\n```text title="Output"\n2\n```', "no line '2'"),
        ("```sh\nls\n```", "needs a title"),
    ],
)
def test_a_wrong_sample_fails_with_its_place(tmp_path, text, problem):
    page = tmp_path / "page.md"
    page.write_text(f"# Page\n\n{text}\n")
    done = follow(page)
    assert done.returncode == 1
    assert problem in done.stdout
    assert f"at {page}:" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("language", "source", "problem"),
    [
        ("console", "$ moldau topic make orders", "make does not exist"),
        ("console", "$ moldau topic create orders --parts 3", "--parts does not exist"),
        ("toml", '[connectors.a]\n"connector.class" = "FileStreamSource"\nfiel = "a"', "no such setting"),
    ],
)
def test_a_sample_that_cannot_run_is_still_checked(language, source, problem):
    with pytest.raises(Exception, match=problem):
        check_fragment(language, source)


def test_shown_lines_are_whole_and_in_order():
    assert missing_line(["a 1", "...", "c ..."], "a   1\nb\nc 3") is None
    assert missing_line(["a 1"], "a 12") == "a 1"
    assert missing_line(["b", "a"], "a\nb") == "a"


def test_an_edit_must_fit_exactly_one_place():
    assert patched("a\nb\n", " a\n-b\n+c\n") == "a\nc\n"
    with pytest.raises(AssertionError, match="2 times"):
        patched("b\nb\n", "-b\n+c\n")
