"""etcdctl-py: etcd's command line.

Commands, flags, variables, exit codes and output are the same as in etcdctl. Help texts and advice are our
own.

Modules:
    cli              the table of commands
    commands/        one module for each subject, with a function for each command, under `@command`
    locked_command   runs the command of `lock`, and stops it in time
    signal_rule      decides which of its processes get a signal, and which are waited for
    process_tree     finds and kills the processes of that command

The global flags, the connection and the output formats are in `miniraft.cli`.

PYTEST_DONT_REWRITE is here for the same reason as in `miniraft`.
"""

import miniraft  # noqa: F401 (first, because it takes the working directory off the search path of `python -m`)
