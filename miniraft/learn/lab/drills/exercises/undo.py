"""Bring back deleted keys that are newer than the backup, and keep what was written since."""

from __future__ import annotations

from miniraft.client import prefix
from miniraft.learn.lab.drills.drill import BEYOND, Drill
from miniraft.learn.lab.drills.judge import Unsolved

FILE = "cp1/opt/backup/etcd.db"
_SECRETS = "/registry/secrets/"
_AFTER_BACKUP = f"{_SECRETS}shop/payments"
_AFTER_ACCIDENT = ("/registry/namespaces/blog", f"{_SECRETS}blog/admin")


class Undo(Drill):
    """The learner brings back deleted keys with `miniraft history`, `open` and `revert`.

    A restore would lose the latest keys, and the backup alone lacks one Secret.
    """

    title = "Bring back deleted keys without a restore"
    topic = BEYOND
    order = 25

    def prepare(self) -> None:
        self.start_cluster([self.cp1])
        self.put_keys()
        self.save_snapshot(self.site.directory / FILE)
        self.put_keys([_AFTER_BACKUP])
        client = self.judge.client(self.cp1)
        self.site.facts["revision"] = client.delete(prefix(_SECRETS)).revision - 1
        self.put_keys(_AFTER_ACCIDENT)
        client.compact(client.get_range(_SECRETS).revision, physical=True)

    def task(self) -> str:
        return f"""
            A script has deleted all keys below {_SECRETS} from the etcd on the node cp1, and the
            history has been compacted since. There is a snapshot in {FILE}, but one of the
            Secrets is newer than that.

            Bring back all Secrets, and keep everything that was written after the accident. This takes
            `miniraft history`, `open` and `revert`.

            `miniraft open` is a server, and takes the terminal until you press Ctrl-C. Put `&` after its
            command line to run it in the background; it then ends with the drill.
            """

    def hints(self) -> list[str]:
        return [
            f"A restore would lose the latest keys. Begin with `miniraft history {_SECRETS} --prefix`, "
            "with the endpoint and certificates from the manifest.",
            "The member's log has every write since the snapshot. Serve both in the background: "
            f"`miniraft open {FILE} --log cp1/var/lib/etcd &`. When you are done, `kill %%` ends it.",
            "Repeat the history with `--from unix:///tmp/miniraft-$UID/open.sock`. It prints a `revert` "
            "command, whose --only-deleted spares the keys that were created since.",
        ]

    def solution(self) -> str:
        past = f'{_SECRETS} --prefix --from "unix://$past/socket"'
        # Without `env`, `miniraft` is a function of the drill's terminal, and `kill` would miss the program.
        # The drill's directory may be on a Windows drive, which holds no socket.
        return f"""
            {self.exports(self.cp1)}
            past=$(mktemp -d)
            env miniraft open {FILE} --log cp1/var/lib/etcd --listen-client-urls "unix://$past/socket" &
            opened=$!
            until miniraft history {past}; do kill -0 $opened || break; sleep 1; done
            miniraft revert {past} --to-rev {self.site.facts["revision"]} --only-deleted --yes
            kill $opened
            rm -rf "$past"
            """

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        lost = self.judge.lost_keys(self.cp1)
        if latest := [name for name in lost if name in _AFTER_ACCIDENT]:
            raise Unsolved(
                f"{latest[0]} was written after the accident, and is lost. A revert without --only-deleted "
                "does that: undo it with the command that it printed. So does a restore: go back to the old "
                f"data directory. If neither is possible, {self.judge.begin_again}"
            )
        if lost == [_AFTER_BACKUP]:
            raise Unsolved(
                f"{_AFTER_BACKUP} is missing. It is newer than the snapshot, so only the log has it. Give "
                "`miniraft open` the member's data directory as --log, and revert again."
            )
        if lost:
            raise Unsolved(f"etcd lacks {len(lost)} keys, such as {lost[0]}.")
        return "All Secrets are back, and nothing that was written since is lost."
