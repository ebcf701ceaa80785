"""Finds the commits of an undamaged bbolt file, and the pages that each needs, with no code from the product."""

import functools
import mmap
import struct
from dataclasses import dataclass, field

from files import File

PAGE = mmap.PAGESIZE
HEADER = ELEMENT = 16
BRANCH = 1


class IncompleteCommit(Exception):
    """A commit in progress has reused pages of the previous one."""


@dataclass
class Commit:
    transaction: int
    # The offset and length of each page. The meta page is first.
    pages: list[tuple[int, int]]
    index: int = 0
    # The offset and content of each value in the bucket `key`.
    revisions: list[tuple[int, bytes]] = field(default_factory=list)

    def is_intact(self, original: File, damaged: File) -> bool:
        return all(original.read(*page) == damaged.read(*page) for page in self.pages)


def _walk_page(file: File, number: int, bucket: bytes, commit: Commit) -> None:
    (overflow,) = struct.unpack("<12xI", file.read(number * PAGE, HEADER))
    page = (number * PAGE, (1 + overflow) * PAGE)
    if page in commit.pages:
        raise IncompleteCommit
    commit.pages.append(page)
    _walk_elements(file, number * PAGE, bucket, commit)


def _walk_elements(file: File, offset: int, bucket: bytes, commit: Commit) -> None:
    flags, count = struct.unpack("<8xHH4x", file.read(offset, HEADER))
    for element in range(offset + HEADER, offset + HEADER + count * ELEMENT, ELEMENT):
        if flags == BRANCH:
            _walk_page(file, int.from_bytes(file.read(element + 8, 8), "little"), bucket, commit)
            continue
        is_bucket, position, key_size, value_size = struct.unpack("<4I", file.read(element, ELEMENT))
        value_offset = element + position + key_size
        key, value = file.read(element + position, key_size), file.read(value_offset, value_size)
        if is_bucket and (root := int.from_bytes(value[:8], "little")):
            _walk_page(file, root, key, commit)
        elif is_bucket:
            _walk_elements(file, value_offset + HEADER, key, commit)
        elif bucket == b"key":
            commit.revisions.append((value_offset, value))
        elif (bucket, key) == (b"meta", b"consistent_index"):
            commit.index = int.from_bytes(value, "big")


@functools.cache
def commits(file: File) -> list[Commit]:
    """The last commit, and the previous one."""
    found = []
    for meta in (0, PAGE):
        root, transaction = struct.unpack("<32xQ24xQ", file.read(meta, 72))
        found.append(Commit(transaction, [(meta, PAGE)]))
        _walk_page(file, root, b"", found[-1])
    return sorted(found, key=lambda commit: -commit.transaction)
