"""`miniraft open`: serves the past of an etcd or a miniraft from its files, read-only.

`databases` and `log` read the inputs, `opening` takes the steps in order, and `serving` puts etcd's API
before the result. The rest does no I/O. `replay` applies committed entries to a copy of the keyspace, and
`etcd_rules` corrects that where etcd differs. `continuity`, `evidence` and `verdict` judge whether the inputs
belong together, and `description` tells the user. Without a beginning, `partial` takes what `writes` finds.
"""


class PastError(Exception):
    """The files cannot be opened. The message is one line."""

    def __init__(self, cause: str, remedy: str = "", *, is_damage: bool = False) -> None:
        super().__init__(f"{cause}. {remedy}" if remedy else cause)
        self.cause, self.remedy = cause, remedy
        self.is_damage = is_damage  # so that `miniraft rescue` may help
