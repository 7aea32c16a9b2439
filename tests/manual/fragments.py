"""Checks for samples that do not run: parts of configurations, and commands that need another machine."""

import ast
import json
import re
import shlex
import tomllib

import click

from moldau.cli.main import cli
from tests.manual.shell import commands_of


def check_fragment(language, source):
    """Raise an error for wrong syntax, or for a command, flag or connector setting that does not exist."""
    if language == "console":
        for command in commands_of(source):
            _check_command(command.text)
    elif language == "python":
        compile(source, "sample", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    elif language == "toml":
        from moldau.cli.common.platform_file import _connector

        for name, table in tomllib.loads(source).get("connectors", {}).items():
            _check_connector(_connector(name, table))
    elif language == "json":
        document = json.loads(source)
        if isinstance(document, dict):
            _check_connector(document.get("config", document))
    elif language == "properties":
        _check_connector(dict(re.findall(r"^([^#=\s]+) *= *(.*)$", source, re.MULTILINE)))
    elif language == "yaml":
        import yaml

        list(yaml.safe_load_all(source))


def _check_command(text):
    words = shlex.split(text.replace("\\\n", " "), comments=True)
    command = None
    for previous, word in zip(["&&", *words], words, strict=False):
        if word in ("|", "&&", "||", ";"):
            command = None
        elif word == "moldau" and previous in ("|", "&&", "sudo", "--"):
            command = cli
        elif command and re.match(r"--\w|-[a-zA-Z]$", word):
            flags = {flag for option in command.params for flag in (*option.opts, *option.secondary_opts)}
            assert word.partition("=")[0] in {"--help", *flags}, f"`{text}`: {word} does not exist"
        elif isinstance(command, click.Group) and not command.invoke_without_command:
            command = command.get_command(click.Context(command), word)
            assert command, f"`{text}`: {word} does not exist"


def _check_connector(settings):
    if "connector.class" not in settings:
        return
    from moldau.connect.runtime.config import validate_config
    from moldau.connect.runtime.worker_settings import WorkerSettings

    resolved = {key: re.sub(r"\$\{(env|file|directory):.*?\}", "secret", str(value)) for key, value in settings.items()}
    validate_config({"name": "sample"} | resolved, WorkerSettings({}))
