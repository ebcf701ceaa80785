"""Reads and writes WAL segments as docs/internals/data-directory.md specifies them, with no code from the product."""

import functools
from dataclasses import dataclass
from typing import Any, Literal

from files import File, Tree

METADATA, ENTRY, HARD_STATE, CRC, SNAPSHOT = range(1, 6)
SECTOR = 512


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


_CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


@functools.cache
def _crc32c(crc: int, data: bytes) -> int:
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[offset : offset + 10]):
        number |= (byte & 127) << 7 * count
        if byte < 128:
            return number, offset + count + 1
    raise ValueError("incomplete varint")


def _fields(message: bytes) -> dict[int, Any]:
    """Decodes a protobuf message of integers and bytes."""
    fields: dict[int, Any] = {}
    offset = 0
    while offset < len(message):
        tag, offset = _read_varint(message, offset)
        number, offset = _read_varint(message, offset)
        if tag & 7 == 0:
            fields[tag >> 3] = number
        else:
            fields[tag >> 3] = message[offset : offset + number]
            offset += number
    return fields


@dataclass(frozen=True)
class Record:
    kind: int
    data: bytes
    start: int = 0
    end: int = 0

    @property
    def index(self) -> int:
        """The Raft index of an entry or a snapshot."""
        return int(_fields(self.data).get(3 if self.kind == ENTRY else 1, 0))


@dataclass(frozen=True)
class Segment:
    records: list[Record]  # the readable prefix
    # "torn" is anything that an interrupted write can also leave, so only "corrupt" is evidence of a loss.
    ending: Literal["clean", "torn", "corrupt"]

    def indexes(self, kind: int = ENTRY) -> list[int]:
        return [record.index for record in self.records if record.kind == kind]


def _frame(kind: int, crc: int, data: bytes) -> bytes:
    body = b"\x08" + _varint(kind) + b"\x10" + _varint(crc) + (b"\x1a" + _varint(len(data)) + data if data else b"")
    padding = -len(body) % 8
    return len(body).to_bytes(7, "little") + bytes([padding and 0x80 | padding]) + body + bytes(padding)


@functools.lru_cache(maxsize=256)
def parse(file: File) -> Segment:
    records: list[Record] = []
    start = crc = 0
    while start < len(file.data):
        length = int.from_bytes(file.read(start, 7), "little")
        end = start + 8 + length + -length % 8
        if length == 0 or end > file.size:
            return Segment(records, "torn")
        try:
            fields = _fields(file.read(start + 8, length))
            kind, data = fields[1], fields.get(3, b"")
            # Protobuf drops the bits of a varint that its 32-bit field has no room for.
            stored = fields[2] & 0xFFFFFFFF
            crc = stored if kind == CRC else _crc32c(crc, data)
            # The padding carries no information, and neither do the other bits of the byte that gives its length.
            marker = file.read(start + 7, 1)[0]
            has_padding = (marker & 7 if marker & 0x80 else 0) == -length % 8
            is_canonical = _frame(kind, fields[2], data)[8:].startswith(file.read(start + 8, length))
            is_valid = METADATA <= kind <= SNAPSHOT and has_padding and is_canonical and stored == crc
        except (KeyError, TypeError, ValueError):
            is_valid = False
        if not is_valid:
            sectors = range(start - start % SECTOR + SECTOR, end, SECTOR)
            has_zeros = any(not any(file.read(sector, min(SECTOR, end - sector))) for sector in sectors)
            return Segment(records, "torn" if has_zeros else "corrupt")
        records.append(Record(kind, data, start, end))
        start = end
    return Segment(records, "clean")


def split(file: File, cuts: tuple[int, ...], last_size: int) -> Tree:
    """Rewrites a WAL of one segment so that a segment begins at each index in `cuts`. A member would need 64 MB for each."""
    segments: Tree = {}
    latest: dict[int, Record] = {}
    data, crc, first_index = b"", 0, 0

    def finish(size: int) -> None:
        segments[f"wal/{len(segments):016x}-{first_index:016x}.wal"] = File.of(data, size)

    for record in parse(file).records:
        header = []
        if record.kind == ENTRY and record.index in cuts:
            finish(len(data))
            data, first_index = b"", record.index
            header = [Record(CRC, b""), latest[METADATA], latest[HARD_STATE]]
        for written in [*header, record]:
            crc = _crc32c(crc, written.data)
            data += _frame(written.kind, crc, written.data)
        latest[record.kind] = record
    finish(last_size)
    return segments


def name_numbers(name: str) -> tuple[int, int]:
    """The sequence number or term, and the Raft index, in the name of a segment or a .snap file."""
    first, second = name.rpartition("/")[2].partition(".")[0].split("-")
    return int(first, 16), int(second, 16)
