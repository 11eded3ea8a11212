"""The cause identifiers of errors that come from the operating system and from OpenSSL."""

from __future__ import annotations

import errno
import ssl

from miniraft.common.advice import Advice, Cause, split

UNEXPLAINED_HANDSHAKE = "tls-handshake"
_BY_ERRNO = {
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT), "disk-full"),
    **dict.fromkeys((errno.EIO, errno.EROFS), "disk-error"),
    **dict.fromkeys((errno.EACCES, errno.EPERM), "permissions"),
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "open-files"),
    errno.EWOULDBLOCK: "directory-locked",
    errno.ENOLCK: "file-system",
    errno.ENOMEM: "out-of-memory",
    errno.EADDRINUSE: "port-in-use",
    errno.EADDRNOTAVAIL: "listen-address",
}
_BY_VERIFY_CODE = {  # X509_V_ERR_*
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "unknown-ca"),
    **dict.fromkeys((9, 10), "certificate-expired"),
    26: "certificate-usage",
    **dict.fromkeys((62, 64), "certificate-name"),
}
_BY_END_OF_REASON = {
    "UNKNOWN_CA": "unknown-ca",
    "CERTIFICATE_EXPIRED": "certificate-expired",
    "UNSUPPORTED_CERTIFICATE": "certificate-usage",
    "BAD_CERTIFICATE": "certificate-refused",
    "CERTIFICATE_UNKNOWN": "certificate-refused",
    "CERTIFICATE_REQUIRED": "no-client-certificate",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "no-client-certificate",
    "WRONG_VERSION_NUMBER": "tls-scheme",
    "RECORD_LAYER_FAILURE": "tls-scheme",
    "HTTP_REQUEST": "tls-scheme",
}


def with_system_cause(message: str, error: BaseException | None) -> str:
    """Adds a cause id to `message`, from the errno of the OSError behind `error`, unless it has one."""
    while error is not None and not (isinstance(error, OSError) and error.errno):
        error = error.__cause__ or error.__context__
    if split(message).cause or not isinstance(error, OSError) or error.errno not in _BY_ERRNO:
        return message
    return Advice(Cause(_BY_ERRNO[error.errno]), message)


def tls_cause(error: Exception) -> str:
    """Returns the `cause` id with which to log a failed TLS handshake, such as "unknown-ca"."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _BY_VERIFY_CODE.get(getattr(error, "verify_code", 0), UNEXPLAINED_HANDSHAKE)
    reason = str(getattr(error, "reason", ""))
    return next(
        (cause for end, cause in _BY_END_OF_REASON.items() if reason.endswith(end)), UNEXPLAINED_HANDSHAKE
    )
