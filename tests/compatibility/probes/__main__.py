"""Runs one probe, and writes `output.json`. The arguments are its name, the package's folder and server addresses."""

import gc
import importlib
import sys
from pathlib import Path

import moldau
from tests.compatibility.exact_json import encode

gc.set_threshold(100_000)  # imports take most of a probe's time, and frequent collections slow them down
name, source, *addresses = sys.argv[1:]
assert Path(moldau.__file__).parent.parent == Path(source), f"imported {moldau.__file__} instead of {source}"
probe = importlib.import_module(f"{__package__}.{name}")
Path("output.json").write_text(encode(probe.observe(*addresses)))
gc.freeze()  # saves the collection at exit
