"""`moldau completion`: print click's shell completion script."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

_VARIABLE = "_MOLDAU_COMPLETE"


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print a shell's completion script.

    \b
    Examples:
      eval "$(moldau completion bash)"                                # in ~/.bashrc
      moldau completion fish > ~/.config/fish/completions/moldau.fish
    """
    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(click.get_current_context().find_root().command, {}, "moldau", _VARIABLE).source())
