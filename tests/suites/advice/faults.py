"""One member's disk, and the faults that can happen to it."""

import random
from collections.abc import Callable

import bolt
import wal
from files import File, Tree, with_suffix
from sources import DATABASE

PARTS = ("db", "wal", "snap", "side")


def _part(name: str) -> str:
    return "db" if name == DATABASE else name.partition("/")[0] if "/" in name else "side"


class Disk:
    def __init__(self, versions: list[Tree], rng: random.Random) -> None:
        """`versions` holds the member's files at each moment up to the disaster."""
        self._versions, self._rng = versions, rng
        self.files = dict(versions[-1])
        # All files of the moment from which the database comes, without damage.
        self.database_origin = versions[-1]
        # Files of another birth. They are no part of `files`.
        self.foreign: Tree = {}
        self.faults: list[str] = []
        self.is_host_lost = False
        # The keys that read wrongly although the database's structure is intact.
        self.garbled_keys: set[bytes] = set()

    def erase(self, *, is_host_lost: bool) -> None:
        self.files, self.is_host_lost = {}, is_host_lost
        self.faults.append("host lost" if is_host_lost else "disk empty")

    def roll_back(self) -> None:
        moment = self._pick(len(self._versions) - 1)
        for part in PARTS:
            self._take(part, moment)
        self.faults.append(f"all rolled back (moment {moment})")

    def take_foreign(self, member: Tree, parts: tuple[str, ...]) -> None:
        self.files = {name: file for name, file in self.files.items() if _part(name) not in parts}
        self.foreign = {name: file for name, file in member.items() if _part(name) in parts}
        self.faults.append(f"{'all files' if parts == PARTS else ' and '.join(parts)} of the other birth")

    @property
    def is_foreign(self) -> bool:
        return bool(self.foreign) and not self.files

    def damage(self) -> None:
        """Applies one or two faults."""
        kinds: list[Callable[[], str]] = [self._mix_moments, self._damage_database, self._damage_wal, self._damage_snap, self._damage_side]
        chosen = self._rng.choices(kinds, weights=(3, 4, 4, 1, 1.5), k=self._rng.choice((1, 2, 2)))
        # In the order of `kinds`, because mixing moments would undo another fault.
        self.faults += [kind() for kind in kinds if kind in chosen]

    def is_undamaged(self, name: str) -> bool:
        return any(version.get(name) == self.files[name] for version in self._versions)

    def _pick(self, count: int) -> int:
        """Unlike randrange, this consumes the same randomness for any count, and file sizes vary between runs."""
        return int(self._rng.random() * count)

    def _take(self, part: str, moment: int) -> None:
        self.files = {name: file for name, file in self.files.items() if _part(name) != part}
        self.files |= {name: file for name, file in self._versions[moment].items() if _part(name) == part}
        if part == "db":
            self.database_origin = self._versions[moment]

    def _mix_moments(self) -> str:
        kind = self._rng.choice(("older", "older", "newer", "newer", "live copy", "live copy", "rolled back"))
        if kind == "live copy":
            order = self._rng.sample(PARTS, len(PARTS))
            for moment, part in enumerate(order, -len(PARTS)):
                self._take(part, moment)
            return f"live copy in the order {' '.join(order)}"
        chosen, moment = self._rng.choice(("db", "wal", *PARTS)), self._pick(len(self._versions) - 1)
        older = {"older": {chosen}, "newer": set(PARTS) - {chosen}, "rolled back": set(PARTS)}[kind]
        for part in sorted(older):
            self._take(part, moment)
        return f"{'all' if kind == 'rolled back' else chosen} {kind} (moment {moment})"

    def _damage_file(self, name: str, kind: str) -> str:
        file = self.files.pop(name)
        offset = self._pick(len(file.data))
        match kind:
            case "missing":
                return f"{name} missing"
            case "empty":
                self.files[name] = File.of(b"")
                return f"{name} empty"
            case "truncated":
                self.files[name] = file.truncated(offset)
            case "torn":
                offset -= offset % wal.SECTOR
                self.files[name] = file.overwritten(offset, bytes(min(wal.SECTOR, file.size - offset)))
            case "corrupt":
                self.files[name] = file.flipped(offset)
        return f"{name} {kind} at {offset}"

    def _damage_any(self, part: str, likeliest: str = "") -> str:
        names = sorted(name for name, file in self.files.items() if _part(name) == part and file.data)
        kind = self._rng.choice(("all missing", "missing", "empty", "truncated", "torn", "corrupt", "corrupt"))
        if kind == "all missing" or not names:
            self.files = {name: file for name, file in self.files.items() if name not in names}
            return f"all {part} files missing"
        names += [likeliest or names[-1]] * 2
        return self._damage_file(names[self._pick(len(names))], kind)

    def _damage_snap(self) -> str:
        return self._damage_any("snap")

    def _damage_side(self) -> str:
        return self._damage_any("side", "checksums")

    def _damage_wal(self) -> str:
        if self._rng.random() < 0.6:
            return self._damage_any("wal")
        name = with_suffix(self.files, ".wal")[-1]
        file = self.files[name]
        records = wal.parse(file).records
        # Among the last records, the database may not have the entry yet.
        record = records[-1 - self._pick(min(12, len(records)))]
        variants = {
            "stale bytes after the last record": file.overwritten(records[-1].end, self._rng.randbytes(700)),
            "stale records after the last record": file.overwritten(records[-1].end, file.read(records[3].start, 700)),
            "a corrupt record near the end": file.flipped((record.start + record.end) // 2),
            "a corrupt length near the end": file.flipped(record.start + 1),
            "a zeroed record near the end": file.overwritten(record.start, bytes(record.end - record.start)),
            "a torn end": File.of(file.data[: record.end - record.end % wal.SECTOR], file.size),
        }
        kind = self._rng.choice(list(variants))
        self.files[name] = variants[kind]
        return f"{name} has {kind}"

    def _damage_database(self) -> str:
        file = self.files[DATABASE]
        last, previous = bolt.commits(file)
        kind = self._rng.choice(("missing", "empty", "truncated", "torn", "torn", "meta", "metas", "page", "key", "value", "old value"))
        revisions = [(offset, value) for offset, value in last.revisions if b"value-" in value]
        if kind == "old value":
            revisions = [(offset, value) for offset, value in revisions if b"key-001" in value][:1]
        if kind in ("missing", "empty", "truncated"):
            return self._damage_file(DATABASE, kind)
        if kind == "torn":
            written = [page for page in last.pages[1:] if page not in previous.pages]
            offset, length = written[self._pick(len(written))]
            self.files[DATABASE] = file.overwritten(offset, bytes(length))
            return f"db lacks page {offset // bolt.PAGE} of its last commit"
        if kind in ("meta", "metas"):
            for commit in [last] if kind == "meta" else [last, previous]:
                self.files[DATABASE] = self.files[DATABASE].flipped(commit.pages[0][0] + 32)
            return "db has a corrupt last meta page" if kind == "meta" else "db has two corrupt meta pages"
        if kind == "page" or not revisions:
            offset, _ = last.pages[1 + self._pick(len(last.pages) - 1)]
            self.files[DATABASE] = file.overwritten(offset, b"\xa5" * wal.SECTOR)
            return f"db has garbage in page {offset // bolt.PAGE}"
        offset, value = revisions[self._pick(len(revisions))]
        key_offset, key_length = offset + value.index(b"key-"), len(b"key-000")
        self.files[DATABASE] = file.flipped(key_offset + 1 if kind == "key" else offset + value.index(b"value-"))
        key = file.read(key_offset, key_length)
        self.garbled_keys = {key, self.files[DATABASE].read(key_offset, key_length)}
        return f"db has a corrupt {kind} in {key.decode()}"
