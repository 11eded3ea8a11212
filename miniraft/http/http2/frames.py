"""Encodes and decodes HTTP/2 frames (RFC 9113, sections 4, 6 and 7).

A frame is a nine-byte header and its payload:

    length (24 bits) | type (8) | flags (8) | reserved (1), stream (31) | payload
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"  # 3.4: precedes a client's first frame
HEAD_BYTES: Final = 9
MAX_STREAM_ID: Final = 2**31 - 1
MAX_WINDOW_BYTES: Final = 2**31 - 1  # 6.9.1
DEFAULT_WINDOW_BYTES: Final = 65_535  # 6.9.2
DEFAULT_FRAME_BYTES: Final = 16_384  # 6.5.2, SETTINGS_MAX_FRAME_SIZE

# Types (section 6)
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

# Flags
END_STREAM: Final = 0x01  # DATA, HEADERS
ACK: Final = 0x01  # SETTINGS, PING
END_HEADERS: Final = 0x04  # HEADERS, CONTINUATION
PADDED: Final = 0x08  # DATA, HEADERS
HAS_PRIORITY: Final = 0x20  # HEADERS


class Setting(IntEnum):
    """Parameters of SETTINGS (6.5.2)."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6
    # miniraft's own, which other servers ignore: the client wants an answer from a member that is not ready.
    IS_VIEWER = 0xF0B5


class ErrorCode(IntEnum):
    """Error codes of RST_STREAM and GOAWAY (section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13


class _Fault(Exception):
    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class ConnectionFault(_Fault):
    """A protocol violation that closes the connection (5.4.1)."""


class StreamFault(_Fault):
    """A protocol violation that resets one stream (5.4.2)."""


# (high byte of the length, its low bytes, type, flags, stream id: negative if the reserved bit is set)
unpack_head = struct.Struct(">BHBBi").unpack_from

_HEAD: Final = struct.Struct(">BHBBI")
_SETTING: Final = struct.Struct(">HI")
_NUMBER: Final = struct.Struct(">I")
_SHORT_FRAME: Final = struct.Struct(">BHBBII")
_GOAWAY: Final = struct.Struct(">BHBBIII")


def frame_head(length: int, kind: int, flags: int, stream_id: int) -> bytes:
    """Returns the header of a frame with a payload of `length` bytes."""
    return _HEAD.pack(length >> 16, length & 0xFFFF, kind, flags, stream_id)


def settings_frame(values: dict[Setting, int]) -> bytes:
    """Returns a SETTINGS frame."""
    payload = b"".join([_SETTING.pack(name, value) for name, value in values.items()])
    return frame_head(len(payload), SETTINGS, 0, 0) + payload


def is_viewer(first_bytes: bytes) -> bool:
    """Whether a client's first bytes are a preface whose SETTINGS have IS_VIEWER. They may be incomplete."""
    frame = first_bytes.removeprefix(PREFACE)
    if not first_bytes.startswith(PREFACE) or frame[3:4] != bytes((SETTINGS,)):
        return False
    payload = frame[HEAD_BYTES : HEAD_BYTES + int.from_bytes(frame[:3])]
    whole = payload[: len(payload) - len(payload) % _SETTING.size]
    return (Setting.IS_VIEWER, 1) in _SETTING.iter_unpack(whole)


def read_settings(payload: bytes) -> dict[int, int]:
    """Returns the parameters of a SETTINGS frame. Raises ConnectionFault for an invalid value."""
    values = dict(_SETTING.iter_unpack(payload))
    if values.get(Setting.ENABLE_PUSH, 0) > 1:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "SETTINGS_ENABLE_PUSH must be 0 or 1")
    if values.get(Setting.INITIAL_WINDOW_SIZE, 0) > MAX_WINDOW_BYTES:
        raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS_INITIAL_WINDOW_SIZE is too large")
    if not DEFAULT_FRAME_BYTES <= values.get(Setting.MAX_FRAME_SIZE, DEFAULT_FRAME_BYTES) < 1 << 24:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "SETTINGS_MAX_FRAME_SIZE is out of range")
    return values


def read_number(payload: bytes) -> int:
    """Returns the 31-bit number at the start of a payload."""
    number: int = _NUMBER.unpack_from(payload)[0]
    return number & MAX_STREAM_ID


def rst_stream(stream_id: int, code: ErrorCode) -> bytes:
    """Returns a RST_STREAM frame."""
    return _SHORT_FRAME.pack(0, 4, RST_STREAM, 0, stream_id, code)


def window_update(stream_id: int, size_bytes: int) -> bytes:
    """Returns a WINDOW_UPDATE frame; stream 0 is the connection."""
    return _SHORT_FRAME.pack(0, 4, WINDOW_UPDATE, 0, stream_id, size_bytes)


def goaway(last_stream_id: int, code: ErrorCode, text: str = "") -> bytes:
    """Returns a GOAWAY frame, with `text` as debug data."""
    words = text.encode()
    return _GOAWAY.pack(0, 8 + len(words), GOAWAY, 0, 0, last_stream_id, code) + words


SETTINGS_ACK: Final = frame_head(0, SETTINGS, ACK, 0)
PING_HEAD: Final = frame_head(8, PING, 0, 0)
PING_ACK_HEAD: Final = frame_head(8, PING, ACK, 0)
