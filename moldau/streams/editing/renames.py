"""Detects steps that were renamed but are otherwise unchanged, so that they keep their state.

A step's *stored name* is the name under which it first stored state. Its topics, progress reports and fingerprint (a
hash of its definition) keep using that name, so a rename changes only the program's manifest. To detect a rename, a new
step is given the stored name of an earlier step. Its fingerprint is then computed with that name. If the result equals
the earlier step's fingerprint, it is the same step.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain, count

from msgspec.structs import replace

from moldau.streams.editing.fingerprints import ProgramFingerprints
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.storage import ProgramStorage


def stored_names(prints: ProgramFingerprints, stored: Manifest, storage: ProgramStorage) -> dict[str, str]:
    """Map each stateful step's name to the name under which its state is stored, where the two differ."""
    earlier = {name: stored.stored_name(name) for name in stored.stages}
    stages = {step.label: stage for step, stage in prints.graph.stages.items()}
    # Match unchanged steps first, so that a newly added copy of a step cannot take over the original's state.
    kept = (name for name in stages if name in earlier and prints.is_same(stages[name], stored.stages[name], earlier))
    names = {name: earlier[name] for name in kept}
    for name, stage in stages.items():
        for old_name, old in sorted(stored.stages.items(), key=lambda entry: entry[0] != name):
            if name in names or earlier[old_name] in names.values():
                continue
            trial = earlier | names | {name: earlier[old_name]}
            if prints.is_same(stage, old, trial) and storage.existing(old.topics) == set(old.topics):
                names[name] = earlier[old_name]
    for name in (name for name in stages if name not in names):
        taken = {*names.values(), *(earlier[other] for other in earlier if other != name)}
        numbered = (f"{name}-v{number}" for number in count(2))
        names[name] = next(free for free in chain([earlier.get(name, name)], numbered) if free not in taken)
    return {name: stored_name for name, stored_name in names.items() if name != stored_name}


def renamed_stages(stored: Manifest, current: Manifest) -> dict[str, str]:
    """Map the new name of each renamed stateful step to its earlier name."""
    earlier = {stored.stored_name(name): name for name in stored.stages}
    return {name: old for name in current.stages if (old := earlier.get(current.stored_name(name), name)) != name}


def with_new_names(stored: Manifest, renamed: Mapping[str, str]) -> Manifest:
    """Return a manifest as if the renamed steps had always had their new names."""
    # A renamed step may now have the name of a removed step. Give the removed step a suffix to avoid the clash.
    names = {name: f"{name} (earlier)" for name in renamed} | {old: name for name, old in renamed.items()}

    def new(name: str) -> str:
        return names.get(name, name)

    return replace(
        stored,
        stages={new(name): stage for name, stage in stored.stages.items()},
        outputs={
            topic: replace(output, writers=sorted(map(new, output.writers)), stages=sorted(map(new, output.stages)))
            for topic, output in stored.outputs.items()
        },
        unfinished=stored.unfinished and replace(stored.unfinished, stages=sorted(map(new, stored.unfinished.stages))),
        names={new(name): stored.stored_name(name) for name in stored.stages if new(name) != stored.stored_name(name)},
        lacking={new(name): fields for name, fields in stored.lacking.items()},
    )
