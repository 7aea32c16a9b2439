"""Stores the state of a process manager instance, in full or as a patch, and reads it back.

The instance writes its progress as `Step` records, which also carry the state.

A large state is usually stored as a patch. It is stored in full again once the records written since the last full copy
are about as large as the state. Storage therefore grows with the size of the changes, and a load reads only a few times
the state's size.

A state that depends on personal data is encrypted with the keys of all the people (subjects) concerned.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import structs

from moldau.eventstore.parts import StoreParts
from moldau.eventstore.subscriptions.processes.patches import apply_patch, make_patch
from moldau.eventstore.subscriptions.processes.step_log import Step, StepLog, digest

# States up to this size are always stored in full. A `Step` record without its state also has about this size.
_SMALL_CHARS = 512
_CACHED_CHARS_MAX = 8 << 20


class StateText(NamedTuple):
    """The JSON of a state, and the people (subjects) whose personal data it depends on.

    `json` is empty if the state must be rebuilt.
    """

    json: str = ""
    subjects: frozenset[str] = frozenset()


def carried(step: Step, version: int) -> Step:
    """Return a copy of the progress record `step`, for use as the next record when the state has not changed.

    The copy leaves out a patch or a large state. For a large state, its field `base` points to the original record,
    which has the given `version`.
    """
    if len(step.state) + len(step.sealed) > _SMALL_CHARS:
        return structs.replace(step, state="", sealed=b"", base=version)
    return structs.replace(step, patch="", sealed_patch=b"")


class StoredStates:
    def __init__(self, parts: StoreParts, log: StepLog) -> None:
        self._parts = parts
        self._log = log
        # Keyed by a digest of the JSON, so entries stay correct after a backup is restored.
        self._cache: dict[str, str] = {}
        self._cached_chars = 0

    async def read(self, id: str, step: Step, version: int) -> StateText:
        """Return a process manager's state as of the record `step`, which has the given `version`.

        `step` may also be a copy of that record from `carried`. The state is decrypted, and stored patches are applied
        to it.
        """
        if not step.base:
            return await self._open(step.state, step.sealed)
        if cached := self._take(step.state_digest):
            return StateText(cached)
        text = StateText()
        async for at, earlier in self._log.read(id, step.base - 1, version):
            if at == step.base:
                text = await self._open(earlier.state, earlier.sealed)
            elif earlier.patch or earlier.sealed_patch:
                patch, subjects = await self._open(earlier.patch, earlier.sealed_patch)
                text = StateText(patch and apply_patch(text.json, patch), subjects)
            if not text.json:
                break
        return text

    async def write(self, step: Step, text: StateText, before: str = "") -> Step:
        """Return a copy of the progress record `step`, with `text` as its state.

        If `before` holds the previous JSON, a large state may be stored as a patch against it.
        """
        is_large = len(text.json) > _SMALL_CHARS
        key = self._remember(text.json) if is_large and not text.subjects else ""
        step = structs.replace(step, state="", sealed=b"", patch="", sealed_patch=b"", state_digest=key)
        if is_large and before and step.base:
            patch = make_patch(before, text.json)
            if (size := step.patched_chars + len(patch) + _SMALL_CHARS) < len(text.json):
                plain, sealed = await self._seal(patch, text.subjects)
                if plain or sealed:
                    return structs.replace(step, patch=plain, sealed_patch=sealed, patched_chars=size)
        plain, sealed = await self._seal(text.json, text.subjects)
        return structs.replace(step, state=plain, sealed=sealed, base=0, patched_chars=0)

    async def _seal(self, text: str, subjects: frozenset[str]) -> tuple[str, bytes]:
        """Return `(plain, encrypted)` for `text`. It is encrypted if it has personal data of the people in `subjects`.

        At most one of the two is set. Both are empty if a subject's encryption key has been erased.
        """
        if subjects and self._parts.privacy is not None:
            return "", await self._parts.privacy.seal(subjects, text.encode()) or b""
        return text, b""

    async def _open(self, plain: str, sealed: bytes) -> StateText:
        """Return the plain text, or else decrypt `sealed`. The result is empty if a needed key has been erased."""
        if not sealed or self._parts.privacy is None:
            return StateText(plain)
        await self._parts.privacy.keyring.refresh()
        opened = await self._parts.privacy.unseal(sealed)
        return StateText() if opened is None else StateText(opened[0].decode(), opened[1])

    def _remember(self, text: str) -> str:
        """Cache a state's JSON, evict the oldest entries if the cache is full, and return the cache key."""
        self._take(key := digest(text))
        self._cache[key] = text
        self._cached_chars += len(text)
        while self._cached_chars > _CACHED_CHARS_MAX:
            self._take(next(iter(self._cache)))
        return key

    def _take(self, key: str) -> str:
        """Remove a state's JSON from the cache and return it, or return "" if it is not cached."""
        text = self._cache.pop(key, "")
        self._cached_chars -= len(text)
        return text
