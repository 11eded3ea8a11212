"""One file for each command, or for each group of small ones. The table of them is in `cli`.

The manual lists the main differences from etcdctl and etcdutl. These are the smaller ones:

- `lock` and `elect` release their key if standard output is closed; etcdctl leaves it until its lease
  expires.
- Without a key, `get --keys-only`, `--count-only`, `--prefix` and `--from-key` read all keys. etcdctl refuses
  that, and needs `get "" --prefix --keys-only`. A note on standard error says so, if that is a terminal.
- If a command has no output in the format of `--write-out`, it exits with 4 before it sends anything. etcdctl
  first carries out the request, and `watch` waits for the first event.
- With `--insecure-discovery=false`, SRV records without TLS are an error; etcdctl falls back to
  `--endpoints`.
- `defrag --cluster` takes the leader last.
- `Client` and etcdctl-py resolve one endpoint's name at a time, within the call's timeout. With slow DNS and
  several endpoints, the first request may need a longer timeout.
- `--dial-timeout` limits the time for connecting to each endpoint. In etcdctl it limits only the login. A
  value below 100 ms has no effect. If no member can be reached, a command fails at once and names the cause
  (`lock` and `elect`: after `--command-timeout`). Once begun, a long-running command waits for the members as
  etcdctl does.
- Without quorum, the commands that keep retrying are those of etcdctl: a `txn` that writes, `lease
  timetolive`, `user`, `role`, `lock`, `elect`, `make-mirror` and `check`. After a few seconds, they say why
  on standard error. Other commands that need a leader fail after `--command-timeout`, and so does the login
  for `--user`. These results differ:
  - a write whose outcome is unknown is not sent again: the command fails, and says that it may still be
    applied;
  - `lease list` waits for a leader; etcdctl gets an answer from etcd's own data, which may be stale;
  - a `txn` without operations fails; etcdctl gets an answer from the member's own data, which may be stale.
- `lock` and `elect` ignore keys without a lease below their name, and `elect` ignores nested elections;
  etcdctl waits for any older key there. A key without a lease that is named like a holder's is an error.
- `watch` sets `ETCD_WATCH_REVISION` to the revision of the event; etcdctl gives the member's newest revision.
- `--max-request-bytes`, `--max-recv-bytes`, `get --stream` and `--initial-memory-map-size` have no effect.
- `compaction --physical` waits for every endpoint, and with `--cluster` for every member. etcdctl waits for
  one, so a `defrag` right after it may free too little on the others.
- `--cluster` leaves out a member that has no client URL in the member list, as etcdctl does. But if that
  member is a voter, a warning on standard error names it, and `endpoint health` reports it as unhealthy.
- Each endpoint uses its own scheme, `http` or `https`. etcdctl uses the first endpoint's scheme for all of
  them. An endpoint without a port means 2379.
- `snapshot save -` writes to standard output, not to a file named `-`. It refuses `/dev/stdout` as a file
  name, because it would replace that link. A restore accepts a directory that holds only `lost+found`.
- If a member is using the data directory, `etcdutl-py` does not wait for it. The exception is `defrag` with
  `--timeout`.
- In two cases the tools try TLS first, and fall back to plaintext if the server does not speak TLS: for
  `unix://` with certificates, and for `--insecure-skip-tls-verify` without a scheme or certificates. Over a
  Unix socket the certificate must be for `localhost`, not for the name of the socket's file.
- Where etcdctl 3.6 changed an output that scripts parse, that of 3.5 is kept. That concerns the columns of
  `endpoint status` and `endpoint hashkv`; `endpoint status -w fields` has only `DBSizeInUse` and
  `DBSizeQuota` of the newer fields. Ids are decimal despite `--hex`, with `-w fields` and in the JSON of
  `member add`, `remove`, `update` and `promote`. `member list -w json --hex` has `clientURLS`, beside 3.7's
  `clientURLs` and `isLearner`.
"""
