"""One file for each command, or for each group of small ones. The table of them is in `cli`.

The manual lists the differences from etcdctl that a script may notice. These are the smaller ones:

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
"""
