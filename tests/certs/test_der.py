"""DER has a short form for lengths up to 127, and allows only the shortest form of a length."""

import pytest
from cryptography import x509

from miniraft.common import der

OCTET_STRING_TAG = 0x04


@pytest.mark.parametrize("length", [0, 127, 128, 255, 256, 65536])
def test_a_value_is_encoded_as_cryptography_encodes_it(length):
    content = b"x" * length
    encoded = x509.SubjectKeyIdentifier(content).public_bytes()  # which is just an octet string
    assert der.encode(OCTET_STRING_TAG, content) == encoded
    assert der.elements(encoded + encoded) == [(OCTET_STRING_TAG, content)] * 2
