"""Follows a page as its reader would: saves its files, types its commands and runs its Python.

CONTRIBUTING.md lists the kinds of blocks and the `<!-- test: ... -->` comments. Sybil finds them.
"""

import ast
import asyncio
import importlib
import io
import linecache
import os
import re
import shlex
import sys
from contextlib import redirect_stdout
from pathlib import Path
from types import ModuleType

from sybil import Document, Region
from sybil.parsers.markdown.lexers import DirectiveInHTMLCommentLexer, RawFencedCodeBlockLexer

from tests.manual import servers
from tests.manual.fragments import check_fragment
from tests.manual.shell import Command, commands_of, missing_line
from tools.manual.pages import DOCS, written_text

BLOCKS = RawFencedCodeBlockLexer(re.compile(r'(?P<language>\w*)(?: title="(?P<title>[^"]+)")?.*\n'))
DIRECTIVES = DirectiveInHTMLCommentLexer("test")
BLOCK_MODES = ("background", "eventually", "fails", "skip")
FRAGMENTS = ("toml", "json", "yaml", "properties", "text")


def samples_of(page, on_block=None, on_directive=None):
    """The page's blocks and directives in their order, as Sybil's examples."""
    document = Document(written_text(page), str(page))
    for lexer, evaluator in ((BLOCKS, on_block), (DIRECTIVES, on_directive)):
        for region in lexer(document):
            document.add(Region(region.start, region.end, region.lexemes, evaluator))
    return list(document.examples())


def patched(text, hunk):
    """Apply a hunk without line numbers. One that only adds lines appends them."""
    lines = hunk.splitlines()
    old, new = ("".join(f"{line[1:]}\n" for line in lines if not line.startswith(sign)) for sign in "+-")
    if not old.strip():
        return text + new
    assert text.count(old) == 1, f"the file has these lines {text.count(old)} times:\n{old}"
    return text.replace(old, new)


class Reader:
    """The state that a page's samples share. `resources` is an ExitStack that stops the page's servers."""

    def __init__(self, shell, resources, *, pictures=False):
        self._shell = shell
        self._resources = resources
        self._pictures = pictures
        self._module = sys.modules["sample"] = ModuleType("sample")
        self._loop = asyncio.new_event_loop()
        self._mode = self._printed = ""

    def follow(self, page):
        for example in samples_of(page, self._block, self._directive):
            try:
                example.evaluate()
            except Exception as error:
                for job in self._shell.background:
                    error.add_note(f"in the background: {job.transcript()}")
                error.add_note(f"at {page}:{example.line}")
                raise
        while self._shell.background:
            self._shell.interrupt()

    def _directive(self, example):
        name, _, argument = example.parsed["arguments"].partition(" ")
        if name in BLOCK_MODES:
            assert argument or name != "skip", "say why the sample cannot run"
            self._mode = name
        elif name == "stop":
            self._shell.interrupt({"": -1, "oldest": 0}[argument])
        elif name == "run":
            self._shell.run(Command(argument))
        elif name == "needs":
            for server in argument.split():
                self._resources.enter_context(getattr(servers, server)())
        else:
            assert name == "picture", f"unknown directive {name}"
            if self._pictures:
                _take_picture(*shlex.split(argument))

    def _block(self, example):
        language, title, source = (example.parsed[key] for key in ("language", "title", "source"))
        mode = self._mode
        self._mode = ""
        if mode == "skip" or (language in FRAGMENTS and not title):
            check_fragment(language, source)
        elif title == "Output":
            missing = missing_line(source.splitlines(), self._printed)
            assert missing is None, f"no line {missing!r} in:\n{self._printed}"
        elif title:
            path = Path(title).expanduser()
            assert path.resolve().is_relative_to(Path.home()), f"{title} is outside the reader's home folder"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(patched(path.read_text(), source) if language == "diff" else source)
            # Python does not notice an edit that keeps the size, within the same second.
            for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):
                compiled.unlink()
        elif language == "console":
            self._type(commands_of(source), mode)
        elif language == "sql":
            psql = f"psql -h localhost -U {os.environ.get('PGUSER', 'postgres')} -v ON_ERROR_STOP=1"
            self._shell.run(Command(f"{psql} <<<{shlex.quote(source)}"))
        else:
            assert language == "python", f"a block of the language {language!r} needs a title"
            self._execute(source, f"{example.path}:{example.line}")

    def _type(self, commands, mode):
        for command in commands[:-1]:
            self._shell.run(command)
        if mode == "background":
            self._shell.run_in_background(commands[-1])
        else:
            self._shell.run(commands[-1], fails=mode == "fails", repeat=mode == "eventually")

    def _execute(self, source, name):
        linecache.cache[name] = (len(source), None, source.splitlines(keepends=True), name)
        importlib.invalidate_caches()
        with redirect_stdout(io.StringIO()) as printed:
            if coroutine := eval(compile(source, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), vars(self._module)):
                self._loop.run_until_complete(coroutine)
        self._printed = printed.getvalue()


def _take_picture(name, url, user="", password=""):
    from playwright.sync_api import sync_playwright

    from tests.support.console.browser import ARGUMENTS, EXECUTABLE

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=EXECUTABLE, args=list(ARGUMENTS))
        viewport = {"width": 1200, "height": 600}
        page = browser.new_page(viewport=viewport, device_scale_factor=1.5, ignore_https_errors=True)
        page.goto(url)
        if user:
            page.fill("[name=user]", user)
            page.fill("[name=password]", password)
            page.press("[name=password]", "Enter")
        page.wait_for_timeout(12_000)  # until the live figures have arrived
        page.screenshot(path=DOCS / "images" / f"{name}.png")
