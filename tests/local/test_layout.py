"""The default ports of a local cluster."""

from miniraft.local import layout as layouts


def test_only_a_taken_port_in_the_range_of_outgoing_connections_is_avoided(tmp_path, monkeypatch):
    monkeypatch.setattr(layouts, "why_taken", lambda port: "in use" if port in (2379, 52380) else "")
    layout = layouts.plan(tmp_path, 5, None, tls=False)
    layout = layout._replace(members=tuple(map(layouts.avoid_taken_ports, layout.members)))
    assert [member.peer_port for member in layout.places()] == [
        2380,
        22380,
        32380,
        42380,
        25380,
        62380,
        12380,
    ]
