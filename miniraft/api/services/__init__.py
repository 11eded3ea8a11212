"""The operations of the API: one file for each gRPC service, and the parts that only they use.

The manual lists the main differences from etcd that a client may notice. These are the smaller ones:

- `HashKV` takes a negative revision for the current one; etcd hashes nothing.
- A watch that starts at an old revision gets the past events in responses of about 1 MiB. etcd puts up to
  1,000 revisions in a response, whatever their size.
- A watch whose revision has been compacted ends with the response that says so. A request to cancel it
  afterwards gets no answer; etcd confirms it.
- A member refuses to update a peer URL to a malformed one. etcd 3.5 leaves that check to its client, and
  panics on such a URL. So `Client`, `AsyncClient` and etcdctl-py never send one.
- A range whose key is above its end is denied if one of the user's permissions lies between the two. etcd
  allows some of these, depending on the order of the permissions.
- A write is validated and authorized before it enters the log, and before the quota and the alarms are
  checked. So a request with several faults may get another error than in etcd.
- A member that knows a leader catches up before it sends a snapshot.
- A range with `keys_only` returns each key's lease, as etcd does up to 3.6. etcd 3.7 omits it, unless the
  range is sorted by value.
- Without quorum, miniraft refuses a compaction, or a change of alarms, members, users or roles, before it
  enters the log.
- miniraft rejects some JSON mistakes that etcd's gateway silently ignores, and says why: an unknown enum
  name, text after a request, and invalid JSON on a stream.
- miniraft understands a JSON enum name in lower case, which etcd ignores.
- A transaction may have 128 times `--max-txn-ops` operations and comparisons in all, by default 16,384. Only
  nested transactions can reach this limit. etcd limits each level, but not the total.
- A JSON request may contain about 200,000 JSON values. An object counts as two.
- After a restore, a token from before it is refused as soon as the member is current, and a compaction at a
  revision that only the bump has compacted succeeds.
- A new connection has 20 s for its TLS handshake, and 30 s for the headers of an HTTP/1 request. etcd waits
  five minutes for them.
- An HTTP/1 request is rejected if only some of its header lines end with a bare line feed.
- These requests are refused: a put that keeps the value or lease of a key that its own transaction has
  deleted, a `RangeStream` with a sort target, an unknown alarm action, and a lease request with a certificate
  that names no user.
- A JSON read or watch with a misspelt field is refused, and so is a put with a `ttl` and no lease. etcd
  ignores those fields.
- `downgrade cancel` has nothing to cancel and succeeds, as in etcd since 3.6.
- A learner refuses a write with the status code of etcd 3.6 and 3.7. etcdctl 3.5 retries at another endpoint
  only for the code of its own version, so it fails some writes if one of its endpoints is a miniraft learner.
- A comparison may have the text `0` in `value` to compare a version or a revision with 0, as some libraries
  send it. Any other operand that does not belong to the target is refused.
"""
