"""MkDocs hooks for what the site takes from outside docs/, where pages link to it as it lies in the repository."""

from __future__ import annotations

from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parents[2]


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the changelog and the console's icon."""
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").replace("](docs/", "](")
    files.append(File.generated(config, "changelog.md", content=changelog))
    files.append(File.generated(config, "images/icon.svg", abs_src_path=str(ROOT / "moldau/console/static/icon.svg")))
    return files


def on_page_markdown(markdown: str, **_: object) -> str:
    """Point links to the changelog at its page."""
    return markdown.replace("../CHANGELOG.md", "changelog.md")
