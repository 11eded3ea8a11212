"""Values as Kubernetes stores them. `tests/kubernetes/test_undo.py` reads those of a real API server."""

from miniraft.common.wire import embedded, varint


def message(*fields):
    """Encodes pairs of a field's number and its content: an integer, a text or an encoded message."""
    return b"".join(
        varint(number << 3) + varint(content)
        if isinstance(content, int)
        else embedded(varint(number << 3 | 2), content.encode() if isinstance(content, str) else content)
        for number, content in fields
    )


def entries(number, mapping):
    return [(number, message((1, name), (2, value))) for name, value in mapping.items()]


def stored(kind, namespace, name, *fields, labels={}, annotations={}, is_terminating=False):  # noqa: B006
    metadata = [(1, name), (3, namespace), *entries(11, labels), *entries(12, annotations)]
    metadata += [(9, message((1, 1_700_000_000)))] * is_terminating
    return b"k8s\0" + message(
        (1, message((1, "v1"), (2, kind))), (2, message((1, message(*metadata)), *fields))
    )


def secret(password):
    applied = {"kubectl.kubernetes.io/last-applied-configuration": password}
    return stored("Secret", "shop", "db", *entries(2, {"password": password}), annotations=applied)
