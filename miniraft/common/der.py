"""Reads the common name, serial number and extensions of a certificate, and no more (RFC 5280, 4.1).

`cryptography` reads all extensions or none, and refuses some that Go reads, such as an explicit CA:FALSE. It
also refuses whole certificates that Go and OpenSSL accept, such as one with `*` in a PrintableString. So we
read them here. The encoding is DER, in which each value consists of a tag, a length and the content.
"""

from __future__ import annotations

from typing import NamedTuple

SEQUENCE_TAG = 0x30
DNS_TAG = 0x82
IP_TAG = 0x87
ALTERNATIVE_NAMES_OID = "2.5.29.17"
KEY_IDENTIFIER_OID = "2.5.29.14"
CA_IDENTIFIER_OID = "2.5.29.35"
_INTEGER_TAG = 0x02
_EXTENSIONS_TAG = 0xA3
_COMMON_NAME_TYPE = (0x06, b"\x55\x04\x03")  # the object identifier 2.5.4.3
_IS_CONSTRUCTED = 0x20  # a bit of the tag: the content consists of further values
_WIDE_ENCODINGS = {0x1C: "utf-32-be", 0x1E: "utf-16-be"}  # of a UniversalString and a BMPString


class Extension(NamedTuple):
    """An extension of a certificate, whose value is still encoded."""

    oid: str
    is_critical: bool
    value: bytes


def signed_part(certificate: bytes) -> bytes:
    """Returns the part of a certificate that its issuer has signed. Raises ValueError if there is none."""
    (tag, content), *_ = members(certificate)
    return encode(tag, content)


def serial_number(certificate: bytes) -> int:
    """Returns a certificate's serial number. Raises ValueError if it has none."""
    (number,) = [field for tag, field in members(signed_part(certificate)) if tag == _INTEGER_TAG]
    return int.from_bytes(number, signed=True)


def common_name(certificate: bytes) -> str:
    """Returns the common name of a certificate's subject, the last one if there are several, as in etcd.

    Returns "" if there is none, or if the subject is not in DER, which Go would refuse.
    """
    name = ""
    try:
        sequences = [field for tag, field in members(signed_part(certificate)) if tag == SEQUENCE_TAG]
        _algorithm, _issuer, _validity, subject, _key = sequences
        for _, attributes in elements(subject):
            for _, attribute in elements(attributes):
                kind, (tag, value) = elements(attribute)
                if kind == _COMMON_NAME_TYPE:
                    name = "" if tag & _IS_CONSTRUCTED else _text(tag, value)
    except ValueError:
        return ""
    return name


def _text(tag: int, value: bytes) -> str:
    if tag in _WIDE_ENCODINGS:
        return value.decode(_WIDE_ENCODINGS[tag])
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")  # as OpenSSL reads a T61String


def extensions(signed_part: bytes) -> list[Extension]:
    """Returns the extensions in the signed part of a certificate."""
    found = []
    for tag, field in members(signed_part):
        for _, extension in members(field) if tag == _EXTENSIONS_TAG else ():
            (_, oid), *flags, (_, value) = elements(extension)
            found.append(Extension(_dotted(oid), any(any(flag) for _, flag in flags), value))
    return found


def extension_value(signed_part: bytes, oid: str) -> bytes:
    """Returns the encoded value of one extension, which is empty if the certificate lacks it."""
    return next((extension.value for extension in extensions(signed_part) if extension.oid == oid), b"")


def members(sequence: bytes) -> list[tuple[int, bytes]]:
    """Returns the tags and contents of the values in a sequence."""
    return [member for _, content in elements(sequence)[:1] for member in elements(content)]


def elements(der: bytes) -> list[tuple[int, bytes]]:
    """Splits consecutive values into tags and contents."""
    found, at = [], 0
    while at + 2 <= len(der):
        tag = der[at]
        length = der[at + 1]
        start = at + 2
        if length & 0x80:  # the number of bytes that hold the length
            start += length & 0x7F
            length = int.from_bytes(der[at + 2 : start])
        at = start + length
        found.append((tag, der[start:at]))
    return found


def encode(tag: int, content: bytes) -> bytes:
    """Returns the value with this tag and content."""
    if len(content) < 0x80:
        return bytes((tag, len(content))) + content
    length = len(content).to_bytes(4).lstrip(b"\0")
    return bytes((tag, 0x80 | len(length))) + length + content


def _dotted(oid: bytes) -> str:
    """Returns an object identifier in the form 2.5.29.17."""
    numbers = [0]
    for byte in oid:
        numbers[-1] = numbers[-1] << 7 | byte & 0x7F
        if not byte & 0x80:  # the last byte of a number
            numbers.append(0)
    first = min(numbers[0] // 40, 2)  # the first two numbers are encoded as one
    return ".".join(map(str, (first, numbers[0] - 40 * first, *numbers[1:-1])))
