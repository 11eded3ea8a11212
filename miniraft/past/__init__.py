"""`miniraft open`: serves the past of an etcd or a miniraft from its files, read-only.

`databases` and `log` read the inputs. `replay` applies committed entries to a scratch copy of the keyspace,
`etcd_rules` corrects that where etcd differs, and `evidence` judges whether the inputs belong together; none
of the three does I/O. `opening` takes these steps in order, and `serving` puts etcd's API before the result.
"""


class PastError(Exception):
    """The files cannot be opened. The message is one line."""

    def __init__(self, cause: str, remedy: str = "") -> None:
        super().__init__(f"{cause}. {remedy}" if remedy else cause)
        self.cause, self.remedy = cause, remedy
