"""Directory trees in memory. Most of a WAL segment or a database is preallocated zeros, which are neither read nor written."""

from dataclasses import dataclass
from pathlib import Path

# No file in this test has data after so many zeros.
CHUNK = 256 * 1024


@dataclass(frozen=True)
class File:
    data: bytes  # without trailing zeros
    size: int

    @staticmethod
    def of(data: bytes, size: int = 0) -> File:
        return File(data.rstrip(b"\0"), max(size, len(data)))

    def read(self, offset: int, length: int) -> bytes:
        """The result is short at the end of the file."""
        return self.data[offset : offset + length].ljust(min(length, self.size - offset), b"\0")

    def overwritten(self, offset: int, data: bytes) -> File:
        return File.of(self.data[:offset].ljust(offset, b"\0") + data + self.data[offset + len(data) :], self.size)

    def flipped(self, offset: int) -> File:
        return self.overwritten(offset, bytes([self.read(offset, 1)[0] ^ 0x10]))

    def truncated(self, size: int) -> File:
        return File.of(self.data[:size], size)


# The keys are relative paths.
Tree = dict[str, File]


def read_file(path: Path) -> File:
    data = b""
    with path.open("rb", buffering=0) as file:
        while (chunk := file.read(CHUNK)) != bytes(len(chunk)):
            data += chunk
    return File.of(data, path.stat().st_size)


def read_tree(root: Path) -> Tree:
    tree = {}
    for path in sorted(root.rglob("*")):
        try:
            tree[str(path.relative_to(root))] = read_file(path)
        except (IsADirectoryError, FileNotFoundError):
            continue  # A running member renames its temporary files.
    return tree


def write_file(path: Path, file: File) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as out:
        out.write(file.data)
        out.truncate(file.size)


def with_suffix(tree: Tree, suffix: str) -> list[str]:
    return sorted(name for name in tree if name.endswith(suffix))


def differences(before: Tree, after: Tree) -> list[str]:
    """Preallocation is no difference."""
    old, new = ({name: file.data for name, file in tree.items()} for tree in (before, after))
    changed = sorted(name for name in old | new if old.get(name) != new.get(name))
    return [f"{'created' if name not in before else 'changed' if name in after else 'deleted'} {name}" for name in changed]
