"""How values and their differences are shown, and which keys belong to a namespace."""

import json
import random

import pytest

from miniraft.cli.keys.kubernetes import namespace_of
from miniraft.cli.keys.selection import to_json, value_fields
from miniraft.cli.keys.values import difference, summary, word
from tests.support.stored_objects import entries, message, secret, stored


def deployment(image, replicas):
    container = message((1, "web"), (2, image), (5, ""), (16, 0))
    spec = message((1, replicas), (3, message((2, message((2, container))))))
    return stored("Deployment", "shop", "web", (2, spec), labels={"app": "web", "tier": "front"})


def widget(kind="Widget", **more):
    metadata = {"name": "w", "namespace": "shop", "labels": {"a": "b"}, "managedFields": [more]}
    return json.dumps({"apiVersion": "example.com/v1", "kind": kind, "metadata": metadata, **more}).encode()


@pytest.mark.parametrize(
    ("key", "namespace"),
    {
        "/registry/namespaces/shop": "shop",
        "/registry/pods/shop/web": "shop",
        "/registry/services/specs/shop/web": "shop",
        "/registry/services/endpoints/specs/shop": "specs",
        "/registry/example.com/widgets/shop/w": "shop",
        "/registry/example.com/widgets/shop": "",
        "/registry/clusterroles/shop": "",
        "/registry/ranges/serviceips": "",
        "/other/pods/shop/web": "",
    }.items(),
)
def test_the_namespace_of_a_key(key, namespace):
    assert namespace_of(key.encode()) == namespace.encode()


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (deployment("nginx", 1), "Deployment shop/web [app=web,tier=front]"),
        (stored("Namespace", "", "shop", is_terminating=True), "Namespace shop Terminating"),
        (widget(), "Widget shop/w [a=b]"),
        (b"k8s:enc:aescbc:v1:key1:\x00\xff", "encrypted by aescbc with key key1"),
        (b'{"a": 1}', '{"a": 1}'),
        (b"", '""'),
        (b"red\x1b[31m\xff\n", r'"red\x1b[31m\xff\n"'),
        (b"x" * 2000, f'"{"x" * 60}"... (2.0 kB)'),
    ],
    ids=range(8),
)
def test_summaries(value, expected):
    assert summary(b"k", value) == expected


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (b"1\n2\n3\n4\n5\n", b"1\n2\n3\nfour\n5\n", ["  2", "  3", "- 4", "+ four", "  5"]),
        (b'{"a":{"b":[1,2]},"c":0}', b'{"a":{"b":[1,3]},"c":0}', ["- a.b[1]: 2", "+ a.b[1]: 3"]),
        (b'[{"name":"b"}]', b'[{"name":"a"},{"name":"b"}]', ['+ [a].name: "a"']),
        (b'{"a":1}', b'{ "a": 1 }', ["  (only spacing, encoding or managedFields)"]),
        (None, b"a", ["+ a"]),
        (b"\xff", None, [r'- "\xff"']),
        (widget(size=1), widget(size=2), ["- size: 1", "+ size: 2"]),
        (
            deployment("nginx:1", 2),
            deployment("nginx:2", 0),
            ["- 2.1: 2", '- 2.3.2.2.web.2: "nginx:1"', "+ 2.1: 0", '+ 2.3.2.2.web.2: "nginx:2"'],
        ),
        (
            *(stored("ConfigMap", "a", "b", *entries(2, {"x.ini": f"a\n{n}\n", "e": ""})) for n in "12"),
            ["- 2[x.ini]: | 1", "+ 2[x.ini]: | 2"],
        ),
        (
            *(b"k8s:enc:kms:v2:vault:" + cipher for cipher in (b"1", b"2")),
            ["- (encrypted by kms with key vault)", "+ (encrypted by kms with key vault)"],
        ),
    ],
    ids=range(10),
)
def test_differences(old, new, expected):
    assert difference(b"k", old, new) == expected


def test_a_difference_between_long_texts():
    lines = [b"%d" % (number % 1500) for number in range(50_000)]
    assert difference(b"k", b"\n".join([b"old", *lines]), b"\n".join([*lines, b"new"])) == ["- old", "+ new"]


@pytest.mark.parametrize(
    ("key", "make"),
    [
        (b"/other/root", secret),
        (b"/other/root", lambda text: secret(message((1, text), (2, "looks like a map entry")))),
        (b"/other/root", lambda text: widget("Secret", data={"password": text})),
        (b"/registry/secrets/shop/db", lambda text: secret(text)[:-3]),
        (b"/registry/secrets/shop/db", lambda text: f'{{"{text}": 1}}'.encode()),
    ],
    ids=["protobuf", "nested", "json", "cut off", "unknown"],
)
def test_a_secret_is_shown_only_on_request(key, make):
    def everything(**options):
        pairs = ((old, new), (None, new), (old, None), (old, b"no Secret any more"))
        lines = [line for pair in pairs for line in difference(key, *pair, **options)]
        return "\n".join((summary(key, new, **options), *lines, str(value_fields(key, new, **options))))

    old, new = make("hunter-old"), make("hunter-new")
    assert "hunter" not in everything(show_secrets=False)
    assert "hunter-new" in everything(show_secrets=True)
    assert {line[0] for line in difference(key, old, new)} == {"-", "+"}, "that it has changed is shown"


def test_any_value_gives_printable_lines():
    evil = "\x1b]0;x\x07\x9b\u202e\r\n"
    samples = [
        stored(evil, evil, evil, *entries(2, {evil: evil}), labels={evil: evil}, is_terminating=True),
        deployment(evil, 2**64 - 1),
        secret(evil),
        widget(evil + "\ud800", **{evil: [{"name": "\udfff"}, {"name": evil}]}),
        b'{"apiVersion":1,"kind":[],"metadata":{"labels":3}}',
        b"[" * 500 + b"1" + b"]" * 500,
        b"[" * 100_000,
        b"[%s]" % (b"9" * 5000),
    ]
    chance = random.Random(1)
    for number in range(400):
        old = samples[number] if number < len(samples) else chance.choice(samples[:5])
        new = bytearray(old)
        for _ in range(chance.randint(1, 3)):
            place = chance.randrange(len(new))
            new[place : place + chance.randrange(3)] = chance.randbytes(chance.randrange(3))
        new = bytes(new)
        lines = [word(new), summary(b"k", new), *difference(b"k", old, new), *difference(b"k", None, old)]
        lines.append(to_json(value_fields(b"k", new, show_secrets=False)))
        assert all(line.isprintable() for line in lines), (old, new)


def test_a_custom_resource_in_cbor():
    def text(word):  # Kubernetes writes byte strings
        return bytes([0x40 + len(word)]) + word

    head = b"\xd9\xd9\xf7\xa4" + text(b"apiVersion") + text(b"a.test/v1") + text(b"kind") + text(b"Cake")
    head += text(b"metadata") + b"\xa2" + b"".join(map(text, (b"name", b"one", b"namespace", b"shop")))
    head += text(b"spec")
    # The items are examples of RFC 8949, appendix A; the last has the tag for base64.
    old, new = head + b"\x80", head + bytes.fromhex("86 1903e8 3863 f93e00 f5 62c3bc d64401020304")
    assert summary(b"k", new) == "Cake shop/one"
    added = [line.partition(": ")[2] for line in difference(b"k", old, new) if line[0] == "+"]
    assert added == ["1000", "-100", "1.5", "true", '"ü"', '"AQIDBA=="']
    endless = [
        head + tail for tail in (b"\x9b" + b"\xff" * 8, b"\x5b" + b"\xff" * 8, b"\x81" * 9999, b"\x9f")
    ]
    maps_as_names = head + b"\xa1" * 20 + text(b"'\"") + bytes(20)  # as a text, it doubles with each level
    for broken in (*(new[:end] for end in range(len(new))), *endless, maps_as_names):
        assert "Cake shop/one" not in summary(b"k", broken)
