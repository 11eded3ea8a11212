"""The other endpoints on the client port: version, health, probes, log level, CORS."""

import pytest

from miniraft.api.application import ApiOptions
from miniraft.errors import TimedOut
from miniraft.server.process import process_variables
from tests.support.client_api import served
from tests.support.memory_service import MEMBER_ID, MemoryService

pytestmark = pytest.mark.real_time


NOT_FOUND = (404, "404 page not found\n")


@pytest.fixture
def levels():
    return []


@pytest.fixture
def api(levels):
    options = ApiOptions(set_log_level=levels.append, process_variables=process_variables)
    with served(MemoryService(), api=options) as api:
        yield api


# /version, /debug/vars, paths --------------------------------------------------------------------
def test_version_is_bare_integers(api):
    answer = api.get("/version")
    assert answer.headers["content-type"] == "application/json"
    assert answer.text == '{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}'
    for version in answer.json.values():
        assert [int(part) for part in version.split(".")]
    api.service.member.cluster.version = ""
    assert api.get("/version").json["etcdcluster"] == "not_decided"


def test_debug_vars(api):
    answer = api.get("/debug/vars")
    assert answer.headers["content-type"] == "application/json; charset=utf-8"
    assert answer.text.startswith("{\n")
    assert answer.text.endswith("\n}\n")
    assert answer.json["raft.status"]["term"] == 3
    assert {"cmdline", "file_descriptor_limit", "memstats"} <= set(answer.json)


def test_unknown_paths(api):
    for path in ("/", "/nothing", "/versions", "/healthz", "/metricsx", "/livezz"):
        answer = api.get(path)
        assert (answer.status, answer.text) == NOT_FOUND, path


def test_only_get(api):
    for path in ("/version", "/health", "/livez", "/readyz", "/readyz/non_learner", "/debug/vars"):
        answer = api.post(path)
        assert (answer.status, answer.text) == (405, "Method Not Allowed\n"), path
        assert answer.headers["allow"] == "GET"


# /health ------------------------------------------------------------------------------------------
def health(api, query=""):
    answer = api.get(f"/health{query}")
    return answer.status, answer.text


def test_health(api):
    assert health(api) == (200, '{"health":"true","reason":""}')
    assert api.get("/health").headers["content-type"].startswith("text/plain")


def test_health_checks_alarms_then_leader_then_reads(api):
    api.service.read_error = TimedOut()
    assert health(api) == (503, '{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}\n')
    api.service.member.raft.leader = 0
    assert health(api) == (503, '{"health":"false","reason":"RAFT NO LEADER"}\n')
    api.do(api.service.raise_alarm, MEMBER_ID, 1)
    assert health(api) == (503, '{"health":"false","reason":"ALARM NOSPACE"}\n')
    assert health(api, "?exclude=CORRUPT")[1] == '{"health":"false","reason":"ALARM NOSPACE"}\n'
    assert (
        health(api, "?exclude=CORRUPT&exclude=NOSPACE")[1] == '{"health":"false","reason":"RAFT NO LEADER"}\n'
    )
    assert health(api, "?exclude=NOSPACE&serializable=true")[0] == 200
    assert health(api, "?exclude=NOSPACE&serializable=1")[0] == 503
    api.do(api.service.raise_alarm, MEMBER_ID, 9)
    assert "ALARM UNKNOWN" in health(api, "?exclude=NOSPACE")[1]


# /livez and /readyz -------------------------------------------------------------------------------
def test_probes_pass(api):
    for path in ("/livez", "/readyz", "/readyz/linearizable_read", "/livez/serializable_read"):
        answer = api.get(path)
        assert (answer.status, answer.text) == (200, "ok\n")
        assert answer.headers["content-type"] == "text/plain; charset=utf-8"
        assert answer.headers["x-content-type-options"] == "nosniff"
    lines = api.get("/readyz?verbose").text.splitlines()
    assert sorted(lines[:-1]) == [
        "[+]data_corruption ok",
        "[+]linearizable_read ok",
        "[+]non_learner ok",
        "[+]serializable_read ok",
    ]
    assert lines[-1] == "ok"


def test_failing_probe_is_always_detailed(api):
    api.service.read_error = TimedOut()
    answer = api.get("/readyz")
    assert answer.status == 503
    assert "[-]linearizable_read failed: etcdserver: request timed out\n" in answer.text
    assert "[+]serializable_read ok\n" in answer.text
    assert answer.text.endswith("\n\n")
    assert "\nok\n" not in answer.text
    assert api.get("/livez").text == "ok\n"
    assert api.get("/readyz?exclude=linearizable_read").text == "ok\n"
    assert api.get("/readyz?exclude=nobody").status == 503
    assert api.get("/readyz/linearizable_read?exclude=linearizable_read").status == 503


def test_corruption_fails_readyz_and_nospace_does_not(api):
    api.do(api.service.raise_alarm, MEMBER_ID, 1)
    assert api.get("/readyz").status == 200
    api.do(api.service.raise_alarm, MEMBER_ID, 2)
    assert "[-]data_corruption failed: alarm activated: CORRUPT\n" in api.get("/readyz").text
    assert api.get("/livez").status == 200


def test_learner_is_not_ready(api):
    api.service.member.is_learner = True
    assert "[-]non_learner failed: not supported for learner\n" in api.get("/readyz").text
    assert api.get("/livez").status == 200


def test_a_path_without_a_slash_is_not_found(api):
    assert api.get("*").status == 404


def test_unknown_check(api):
    assert api.get("/readyz/nothing").status == 404
    assert api.get("/livez/non_learner").status == 404


# PUT /config/local/log, as etcd 3.4 answers it --------------------------------------------------------
LOG_LEVEL = "/config/local/log"


def put_level(api, body, **headers):
    return api.fetch("PUT", LOG_LEVEL, body, headers)


def test_the_level_is_set(api, levels):
    for name, level in (
        ("DEBUG", "debug"),
        ("info", "info"),
        ("WARNING", "warn"),
        ("warn", "warn"),
        ("Notice", "info"),
        ("E", "error"),
    ):
        answer = put_level(api, f'{{"Level":"{name}"}}')
        assert (answer.status, answer.text) == (204, "")
        assert "content-length" not in answer.headers
        assert levels.pop() == level


def test_an_invalid_level_is_refused(api, levels):
    for body, message in (
        ('{"Level":"X"}', "Invalid log level X"),
        ("{}", "Invalid log level "),
        ("", "Invalid json body"),
        ("[1]", "Invalid json body"),
        ('{"Level":1}', "Invalid json body"),
        ('{"Level":"' + "D" * 5000 + '"}', "Invalid json body"),
    ):
        answer = put_level(api, body)
        assert (answer.status, answer.json) == (400, {"message": message})
    assert levels == []


def test_the_log_level_path_allows_only_put(api, levels):
    for method in ("GET", "POST"):
        answer = api.fetch(method, LOG_LEVEL)
        assert (answer.status, answer.text) == (405, "Method Not Allowed\n")
        assert answer.headers["allow"] == "PUT"
    assert levels == []


def test_with_authentication_only_root_may_set_the_level(api, levels):
    root, guest = api.enable_users("guest")
    assert put_level(api, '{"Level":"debug"}').status == 400  # user name is empty
    assert put_level(api, '{"Level":"debug"}', authorization="nonsense").status == 401
    assert put_level(api, '{"Level":"debug"}', authorization=guest).status == 403
    assert levels == []
    assert put_level(api, '{"Level":"debug"}', authorization=root).status == 204
    assert levels == ["debug"]


def test_the_log_level_path_is_absent_without_a_setter():
    with served(MemoryService()) as api:
        assert put_level(api, '{"Level":"debug"}').status == 404


# CORS and host whitelist --------------------------------------------------------------------------
@pytest.fixture
def open_api():
    with served(MemoryService(), api=ApiOptions(cors=frozenset("*"))) as api:
        yield api


@pytest.mark.parametrize(
    ("origin", "host", "is_refused"),
    [
        ("http://other.example", "127.0.0.1:2379", True),
        ("null", "127.0.0.1:2379", True),
        ("http://localhost:3000", "localhost:2379", True),
        ("http://rebound.example:2379", "rebound.example:2379", True),
        ("https://etcd.example", "etcd.example", True),  # port 443 of the same host
        ("http://127.0.0.1:2379", "127.0.0.1:2379", False),
        ("http://[::1]:2379", "[::1]:2379", False),
        ("http://etcd.example", "etcd.example", False),
        ("http://Etcd.example:2379", "Etcd.example:2379", False),
        ("https://etcd.example:2379", "etcd.example:2379", False),  # through a proxy that ends TLS
    ],
)
def test_by_default_a_request_with_the_origin_of_another_site_is_not_carried_out(origin, host, is_refused):
    with served(MemoryService(), api=ApiOptions(own_hosts=frozenset(["etcd.example"]))) as api:
        answer = api.post("/v3/kv/put", {"key": "YQ=="}, {"Origin": origin, "Host": host})
        assert (answer.status, "--cors" in answer.text) == ((403, True) if is_refused else (200, False))
        assert "access-control-allow-origin" not in answer.headers
        assert ("YQ==" in api.post("/v3/kv/range", {"key": "YQ=="}).text) != is_refused


def test_a_refused_page_is_logged_once_with_its_origin(api, monkeypatch):
    lines = []
    monkeypatch.setattr(api.service.host, "log", lambda _level, _message, **fields: lines.append(fields))
    for _ in range(3):
        assert api.get("/version", Origin="http://ui.example").status == 403
    (line,) = lines
    assert (line["cause"], line["origin"]) == ("origin-refused", "http://ui.example")
    assert "--cors" in line["fix"]


def test_cors_for_all_origins(open_api):
    api = open_api
    answer = api.get("/version", Origin="http://ui.example")
    assert answer.headers["access-control-allow-origin"] == "*"
    assert answer.headers["access-control-allow-methods"] == "POST, GET, OPTIONS, PUT, DELETE"
    assert answer.headers["access-control-allow-headers"] == "accept, content-type, authorization"
    for path in ("/v3/kv/range", "/nothing", "/health"):
        answer = api.fetch("OPTIONS", path)
        assert (answer.status, answer.body) == (200, b"")
        assert answer.headers["access-control-allow-origin"] == "*"
    assert api.post("/v3/kv/range").headers["access-control-allow-origin"] == "*"


def test_cors_for_listed_origins():
    with served(MemoryService(), api=ApiOptions(cors=frozenset(["http://ui.example"]))) as api:
        allowed = api.get("/version", Origin="http://ui.example")
        assert allowed.headers["access-control-allow-origin"] == "http://ui.example"
        for headers, status in (({"Origin": "http://evil.example"}, 403), ({}, 200)):
            answer = api.get("/version", **headers)
            assert (answer.status, "access-control-allow-origin" in answer.headers) == (status, False)


@pytest.mark.parametrize(
    ("headers", "is_refused"),
    [
        ({}, False),
        ({"Origin": "http://ui.example"}, False),
        ({"Origin": "http://127.0.0.1:2379", "Host": "127.0.0.1:2379"}, False),
        ({"Origin": "http://localhost:2379", "Host": "localhost:2379"}, False),
        ({"Origin": "http://localhost:3000", "Host": "localhost:2379"}, True),
        ({"Origin": "http://rebound.example:2379", "Host": "rebound.example:2379"}, True),
        ({"Origin": "http://evil.example"}, True),
        ({"Origin": "null"}, True),
        ({"Origin": "*"}, True),
    ],
)
def test_links_are_cut_only_for_pages_that_cors_names(headers, is_refused):
    service, cuts = MemoryService(), []
    service.cut = cuts.append
    with served(service, api=ApiOptions(cors=frozenset(["*", "http://ui.example:80"]))) as api:
        answer = api.post("/v3/observer/%63ut", {}, headers)
        assert (answer.status, len(cuts)) == ((403, 0) if is_refused else (200, 1))
        assert ("--cors" in answer.text) == is_refused
        assert api.post("/v3/kv/put", {"key": "YQ=="}, headers).status == 200  # as in etcd


def test_host_whitelist():
    options = ApiOptions(host_whitelist=frozenset(["known.example", "::1"]))
    with served(MemoryService(), api=options) as api:
        for host in ("known.example:2379", "known.example", "[::1]:2379"):
            assert api.get("/version", Host=host).status == 200
        refused = api.get("/version", Host="evil.example:2379")
        assert refused.status == 421
        assert "CVE-2018-5702" in refused.text
        assert "--host-whitelist evil.example" in refused.text
