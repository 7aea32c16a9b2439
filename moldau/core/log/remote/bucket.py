"""Reads and writes a cluster's data in remote storage. Every method blocks.

All objects are below one path of the store, the *prefix*. A file there, the *claim*, names the cluster that owns the
prefix. Each partition has a *manifest*, which lists its uploaded segments, and each segment has a folder. Three rules
keep writers apart:

- Only the cluster named in the claim may write.
- A manifest is replaced only if it is unchanged since it was read.
- Folders that the manifest does not list are deleted only by the leader that has just written the manifest. That leader
  deletes only folders from its own or an earlier epoch, because no other writer can still add them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from google_crc32c import value as crc32c
from msgspec.structs import replace

from moldau.core.base.clock import Clock
from moldau.core.base.executors import do_nothing
from moldau.core.base.files import Buffer
from moldau.core.log.remote.config import KEY_FILE, KEYS, TAKEOVER, URL
from moldau.core.log.remote.download import checksum_of
from moldau.core.log.remote.manifest import (
    ABANDONED,
    CLAIM,
    DELETED,
    INDEX,
    MANIFEST,
    TOPICS,
    Claim,
    Deletion,
    Manifest,
    RemoteSegment,
    SegmentIndex,
    decode,
    decode_json,
    encode,
    writer_of,
)
from moldau.core.log.remote.object_store import (
    Cipher,
    Conflict,
    DamagedObject,
    KeyRing,
    NotOwner,
    ObjectStore,
    RemoteError,
    Superseded,
)


class Writer(NamedTuple):
    """Identifies a cluster that wants to write to remote storage.

    The *claim* is a file that identifies the owner of the storage location.

    - `is_restored`: the cluster was restored from a backup or snapshot, and has not taken ownership since.
    - `has_seen_claim`: the cluster has seen the claim since it last took ownership.
    - `stamps`: the timestamp that the cluster last wrote into the claim, and the one that it will write next.
    - `started_ms`: the wall-clock time at which this node started.
    """

    cluster_id: str
    takeover: str
    is_restored: bool
    has_seen_claim: bool = False
    stamps: tuple[int, int] = (0, 0)
    started_ms: int = 0


class StoredManifest(NamedTuple):
    manifest: Manifest
    version: str


def takeover_hint(token: str) -> str:
    """Return the command that makes this cluster the owner of the remote storage location, for error messages."""
    return f"`moldau cluster alter --default --set {TAKEOVER}={token}`"


def require_known_stamp(claim: Claim, writer: Writer) -> None:
    """Raise Superseded if the storage's ownership file (`claim`) has a newer timestamp that this cluster does not know.

    If a job has waited in the queue for a long time, `writer.stamps` is outdated and this check can fail wrongly. So
    call this only in jobs that are retried.
    """
    written, following = writer.stamps
    if claim.stamp > written and claim.stamp != following:
        raise Superseded("another copy of this cluster may be using the prefix")


def may_delete(claim: Claim, writer: Writer) -> bool:
    """Return whether this node may delete objects from remote storage.

    `claim` is the storage's ownership file. Deleting is allowed if the cluster has created or timestamped that file
    since this node started. Before that, the node might be a clone started from a disk snapshot. The original cluster
    might then still need the objects.
    """
    return claim.stamp >= writer.started_ms or claim.generation >= writer.started_ms // 1000


@dataclass(eq=False, repr=False)
class Bucket:
    """Gives access to one cluster's objects in the store. All methods may raise RemoteError.

    `transferred` is called with the size of each transferred object, and may sleep to limit the rate. `check_store` is
    called before this cluster writes, and raises if the store is unsuitable. Its argument says whether the storage
    location already has an owner.
    """

    store: ObjectStore
    keys: KeyRing | None
    clock: Clock
    transferred: Callable[[int], None]
    check_store: Callable[[bool], None] = do_nothing

    # -- the claim

    def claim(self, writer: Writer, *, uploads: bool = True) -> Claim:
        """Check that this cluster owns the storage location. Return the claim, which is the location's ownership file.

        A new claim is written if the location is unused, or if this cluster is taking it over.

        Raise NotOwner if this cluster may not write. If `uploads` is true, this node must also have the cluster's
        encryption keys.

        The active controller passes `uploads=False`, to confirm the claim and update its timestamp. That call raises
        Superseded if a clone of this cluster has written the claim.
        """
        for _ in range(2):
            with suppress(Conflict):  # retry if another node of this cluster has changed the claim meanwhile
                return self._claim(writer, uploads)
        return self._claim(writer, uploads)

    def stored_claim(self, writer: Writer) -> tuple[Claim | None, str | None]:
        """Read the claim, which is the storage's ownership file. Return it with its version, or (None, None).

        Raise RemoteError if the claim is missing although the controller has seen it. This node is then probably
        configured with the wrong store.
        """
        stored = self.store.get(CLAIM)
        claim = None if stored is None else decode(stored.content, Claim, CLAIM)
        if writer.has_seen_claim and (claim is None or (claim.cluster_id == writer.cluster_id and not claim.confirmed)):
            token = f"new-{crc32c(writer.takeover.encode()):08x}" if claim is None else claim.token
            raise RemoteError(
                f"this store lacks the {CLAIM} that the controller has seen. Check that all nodes have the same "
                f"{URL}, and share any file:// folder. To use this store anyway, run {takeover_hint(token)}"
            )
        return claim, None if stored is None else stored.version

    def _claim(self, writer: Writer, uploads: bool) -> Claim:
        """Make one attempt to check and update the file that names the storage's owner.

        Raise Conflict if another node has changed the file meanwhile.
        """
        known, version = self.stored_claim(writer)
        claim = known
        if claim is None or (claim.token == writer.takeover and not writer.is_restored):
            # Each new owner needs a higher `generation` number. It is based on the time, so that it increases even if
            # the old claim was lost.
            generation = max(self.clock.wall_ms() // 1000, 0 if claim is None else claim.generation + 1)
            checks = () if claim is None else claim.key_checks
            claim = Claim(writer.cluster_id, generation, writer.takeover, self.keys is not None, checks)
        else:
            _require_owner(claim, writer, lacks_keys=uploads and self.keys is None)
        if uploads and self.keys is not None:
            claim = _with_key_check(claim, self.keys)
        if not uploads:
            require_known_stamp(claim, writer)
            claim = replace(claim, confirmed=True, stamp=writer.stamps[1])
        self.check_store(known is not None)
        if claim != known:
            self.store.replace(CLAIM, encode(claim), version)
        return claim

    # -- manifests

    def manifest(self, path: str) -> StoredManifest | None:
        stored = self.store.get(key := f"{path}/{MANIFEST}")
        return None if stored is None else StoredManifest(decode(stored.content, Manifest, key), stored.version)

    def commit(self, path: str, manifest: Manifest, version: str | None) -> StoredManifest:
        """Replace a partition's manifest, and then delete the unlisted folders from its own or an earlier epoch.

        Raise Conflict if the stored manifest no longer has `version`.
        """
        # Without a stored manifest, any existing folders belong to a manifest that was lost, so keep them.
        if version is None:
            manifest = replace(manifest, kept=tuple(sorted(self.store.folders(path))))
        if self.keys is not None:
            manifest = _rewrapped(manifest, self.keys)
        version = self.store.replace(f"{path}/{MANIFEST}", encode(manifest), version)
        listed = {*manifest.kept, *(segment.name for segment in manifest.segments)}
        listed.update(run.name for run in manifest.runs)
        for name in self.store.folders(path):
            writer = writer_of(name)
            if name not in listed and writer is not None and writer <= (manifest.generation, manifest.leader_epoch):
                self.store.delete_folder(f"{path}/{name}")
        return StoredManifest(manifest, version)

    def set_aside(self, path: str, manifest: Manifest) -> None:
        """Save a copy of a manifest before some of its segments are dropped from the log."""
        self.store.put(f"{path}/{ABANDONED}{manifest.generation}-{manifest.revision}/{MANIFEST}", encode(manifest))

    def abandoned(self, path: str, manifest: Manifest) -> list[Manifest]:
        """Return a partition's old manifests, as saved by `set_aside()`.

        They hold the encryption keys of the segments in `manifest.kept`, which are still stored but are no longer part
        of the log.
        """
        names = [name for name in self.store.folders(path) if name.startswith(ABANDONED)] if manifest.kept else []
        return [stored.manifest for name in sorted(names) if (stored := self.manifest(f"{path}/{name}")) is not None]

    def mark_deleted(self, topic_folder: str, deletion: Deletion) -> int | None:
        """Mark a topic as deleted, and return the bytes of its segments. Return None if there is nothing to restore.

        Raise NotOwner if the topic was restored after this deletion.
        """
        home = f"{TOPICS}/{topic_folder}"
        size = 0
        paths = [f"{home}/{partition}" for partition in self.store.folders(home)]
        for path in paths:
            with suppress(DamagedObject):  # a damaged topic must be deletable too
                if (stored := self.manifest(path)) is None:
                    continue
                if stored.manifest.leader_epoch > deletion.leader_epoch:
                    raise NotOwner("another cluster has restored the topic")
                size += sum(segment.size for segment in stored.manifest.segments)
        if not any(map(self.store.folders, paths)):
            return None
        self.store.put(f"{home}/{DELETED}", encode(deletion))
        return size

    def delete_topic(self, topic_folder: str) -> None:
        self.store.delete_folder(f"{TOPICS}/{topic_folder}")

    # -- the objects of a segment

    def new_key(self) -> str:
        """Return a wrapped data key for a new segment, or an empty string if encryption is off."""
        return "" if self.keys is None else self.keys.new_key()

    def put(self, folder: str, name: str, content: bytes, key: str) -> None:
        """Upload and verify the object `name` of a segment's folder."""
        self.transferred(len(content))
        if key:
            content = self._cipher(folder, key).encrypt(name, content)
        self.store.put(f"{folder}/{name}", content)

    def get(self, folder: str, name: str, key: str, checksum: int | None) -> bytes:
        """Download, decrypt and verify an object as `get_buffer` does, and return it as bytes."""
        return bytes(self.get_buffer(folder, name, key, checksum))

    def get_buffer(self, folder: str, name: str, key: str, checksum: int | None) -> Buffer:
        """Download, decrypt and verify an object. Raise DamagedObject if it is missing or damaged.

        Pass None as `checksum` if the object's format has its own checksum.
        """
        stored = self.store.get(path := f"{folder}/{name}")
        if stored is None:
            if self.store.get(CLAIM) is None:
                raise RemoteError(f"this store has no {CLAIM}. Check {URL}; a file:// folder must be mounted")
            raise DamagedObject(f"the object {path} is missing")
        self.transferred(len(stored.content))
        try:
            content = self._cipher(folder, key).decrypt(name, stored.content) if key else stored.content
        except ValueError:
            raise DamagedObject(f"the object {path} was changed, and cannot be decrypted") from None
        if checksum is not None and checksum_of(content) != checksum:
            raise DamagedObject(f"the object {path} does not match its checksum")
        return content

    def index(self, path: str, segment: RemoteSegment) -> SegmentIndex:
        """Download the index of a remote segment. Raise DamagedObject if it is missing or damaged."""
        content = self.get(f"{path}/{segment.name}", INDEX, segment.key, segment.index_crc32c)
        return decode_json(content, SegmentIndex, f"{path}/{segment.name}/{INDEX}")

    def _cipher(self, folder: str, key: str) -> Cipher:
        """Return the cipher for the wrapped data key `key`. Raise DamagedObject if this node cannot unwrap it."""
        try:
            if self.keys is None:
                raise ValueError(f"this node has no key {key.partition(':')[0]}")
            return self.keys.cipher(key)
        except ValueError as error:
            raise DamagedObject(f"{folder} is encrypted, but {error}: check {KEYS} or {KEY_FILE}") from None


def _rewrapped(manifest: Manifest, ring: KeyRing) -> Manifest:
    """Return a copy of the manifest in which the current master key wraps every data key."""
    old = [*(segment.key for segment in manifest.segments), *(run.key for run in manifest.runs)]
    new = dict(zip(old, ring.rewrap(old), strict=True))
    segments = tuple(replace(segment, key=new[segment.key]) for segment in manifest.segments)
    copies = tuple(
        replace(copy, runs=tuple(replace(run, key=new[run.key]) for run in copy.runs))
        for copy in manifest.stream_indexes
    )
    return replace(manifest, segments=segments, stream_indexes=copies)


def _with_key_check(claim: Claim, ring: KeyRing) -> Claim:
    """Add a test value for the current master key to the storage's ownership file (`claim`), and return the result.

    Other nodes use the value to check that they have the same key. Raise NotOwner if the file shows that they use a
    different key under the same name. They could not read what this node uploads.
    """
    new = ring.new_key()
    name = new.partition(":")[0]
    known = next((check for check in claim.key_checks if check.partition(":")[0] == name), None)
    if known is None:
        return replace(claim, encrypted=True, key_checks=(*claim.key_checks, new))
    try:
        ring.cipher(known)
    except ValueError:
        raise NotOwner(
            f"this node's key {name} differs from the key that encrypted the objects: copy {KEYS} or {KEY_FILE} from "
            "another node. To add a new key, give it a new name"
        ) from None
    return replace(claim, encrypted=True)


def _require_owner(claim: Claim, writer: Writer, *, lacks_keys: bool) -> None:
    """Raise NotOwner, with advice, if the storage's ownership file (`claim`) does not allow this node to write."""
    if claim.encrypted and lacks_keys:
        why = f"the objects are encrypted, but this node has no keys. Set {KEYS} or {KEY_FILE}. To end encryption,"
        if claim.cluster_id != writer.cluster_id or writer.is_restored or claim.replaces != writer.takeover:
            why += " and only if the cluster that has written them is gone,"
    elif claim.cluster_id != writer.cluster_id:
        why = f"the prefix belongs to cluster {claim.cluster_id}. Choose another prefix. If that cluster is gone,"
    elif writer.is_restored:
        why = "this cluster was restored from a backup or snapshot, so it may not upload. If the original is gone,"
    elif claim.replaces != writer.takeover:
        why = "another copy of this cluster has taken the prefix over. If that copy is gone,"
    else:
        return
    raise NotOwner(
        f"{why} take the prefix over with {takeover_hint(claim.token)}. The topics then lose any uploaded records "
        "that are not part of this cluster's logs"
    )
