"""A command line for each command of etcdctl-py."""

_SCALE = "--load --prefix --auto-compact --auto-defrag"
# Command -> its own flags, of etcdctl 3.4 to 3.7 together. Left out: `migrate` (3.4), for v2 data.
COMMANDS = {
    "get": (
        "--consistency --order --sort-by --limit --prefix --from-key --rev --keys-only --count-only"
        " --print-value-only --min-create-rev --max-create-rev --min-mod-rev --max-mod-rev --stream"
    ),
    "put": "--lease --prev-kv --ignore-value --ignore-lease",
    "del": "--prefix --prev-kv --from-key --range",
    "txn": "--interactive -i",
    "compaction": "--physical",
    "watch": "--interactive -i --prefix --rev --prev-kv --progress-notify",
    "lease grant": "",
    "lease revoke": "",
    "lease timetolive": "--keys",
    "lease list": "",
    "lease keep-alive": "--once",
    "member add": "--peer-urls --learner",
    "member remove": "",
    "member promote": "",
    "member update": "--peer-urls",
    "member list": "--consistency",
    "endpoint health": "--cluster",
    "endpoint status": "--cluster",
    "endpoint hashkv": "--cluster --rev",
    "move-leader": "",
    "alarm list": "",
    "alarm disarm": "",
    "defrag": "--cluster",
    "snapshot save": "",
    "snapshot status": "",
    "snapshot restore": (
        "--data-dir --wal-dir --name --initial-cluster --initial-cluster-token"
        " --initial-advertise-peer-urls --skip-hash-check --initial-memory-map-size --bump-revision"
        " --mark-compacted"
    ),
    "auth enable": "",
    "auth disable": "",
    "auth status": "",
    "user add": "--interactive --new-user-password --no-password",
    "user get": "--detail",
    "user delete": "",
    "user list": "",
    "user grant-role": "",
    "user revoke-role": "",
    "user passwd": "--interactive",
    "role add": "",
    "role delete": "",
    "role get": "",
    "role list": "",
    "role grant-permission": "--prefix --from-key",
    "role revoke-permission": "--prefix --from-key",
    "lock": "--ttl",
    "elect": "--listen -l",
    "make-mirror": (
        "--prefix --rev --max-txn-ops --dest-prefix --no-dest-prefix --dest-cert --dest-key --dest-cacert"
        " --dest-insecure-transport --dest-user --dest-password --delete-extra-keys --keep-extra-keys"
        " --skip-leased-keys --drop-leases"
    ),
    "check perf": _SCALE,
    "check datascale": _SCALE,
    "downgrade validate": "",
    "downgrade enable": "",
    "downgrade cancel": "",
    "version": "",
    "options": "",
    "completion bash": "",
    "completion zsh": "",
    "completion fish": "",
    "completion powershell": "",
    "help": "",
}
