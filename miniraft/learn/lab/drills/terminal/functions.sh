# Read by bash or zsh in `eval "$(miniraft drill env)"`. In the arguments of the usual programs, the paths of a
# kubeadm node then mean those in the node's directory. Only typed commands change; scripts see no functions.
#
# `function NAME` is used because `NAME()` would expand an alias such as ls='ls --color'.

# Sets _drill_words to the words after $1, which is their program, with the node's paths made real.
function _drill_translate {
    if [ -n "${ZSH_VERSION-}" ]; then emulate -L ksh; fi
    local IFS= word flag found last= pattern=
    local root="$MINIRAFT_DRILL/${MINIRAFT_DRILL_NODE:-cp1}"
    # This machine's /root may be the user's home, so it is hidden only on a node that has files there.
    local home="$root/root"
    if [ -d "$home" ]; then home=/root; fi
    case $1 in *grep | sed | awk) pattern=due ;; esac
    shift
    _drill_words=()
    for word in "$@"; do
        flag=
        case $pattern:$last:$word in
            # A pattern or script is text, even if it looks like a path.
            ?*:-e:* | due:--:* | due:*:--regexp=* | due:*:--expression=*) pattern=given ;;
            due:-[ABCm]:*) ;;
            due:*) if [[ $word != -* ]]; then pattern=given; fi ;;
            *)
                case $word in -*=/*) flag="${word%%=*}=" word="${word#*=}" ;; esac
                case $word/ in
                    "$MINIRAFT_DRILL"/*) ;;
                    /etc/kubernetes/* | /var/lib/* | /var/log/* | /opt/backup/* | /opt/*.db/ | "$home"/*)
                        # The shell has found nothing for a wildcard, and has left it in.
                        for found in "$root"$word; do _drill_words+=("$flag$found"); done
                        last=
                        continue
                        ;;
                esac
                ;;
        esac
        _drill_words+=("$flag$word")
        last=${word//:/}
    done
}

# Sets _drill_words to the words after $1, with the names of a course's cluster replaced by the drill's.
function _drill_rename {
    local word last= program="$1" node="${MINIRAFT_DRILL_NODE:-cp1}"
    shift
    _drill_words=()
    for word in "$@"; do
        case "$program $last $word" in
            *" --endpoints $word" | *" $last --endpoints="* | "env  ETCDCTL_ENDPOINTS="*)
                case "${MINIRAFT_DRILL_ENDPOINT-} $word" in
                    *:23[67]?" "*) ;; # 2379 may be one of the drill's own ports
                    *127.0.0.1:2379) word="${word%127.0.0.1:2379}$MINIRAFT_DRILL_ENDPOINT" ;;
                    *"[127.0.0.1]:2379") word="${word%?127.0.0.1?:2379}$MINIRAFT_DRILL_ENDPOINT" ;;
                    *localhost:2379) word="${word%localhost:2379}$MINIRAFT_DRILL_ENDPOINT" ;;
                esac
                ;;
            "kubectl "*)
                case ${word#*/} in
                    etcd-controlplane | etcd-master | kube-*-controlplane | kube-*-master)
                        echo "kubectl: ${word%-*}-$node stands in for $word" >&2
                        word="${word%-*}-$node"
                        ;;
                esac
                ;;
        esac
        _drill_words+=("$word")
        last=$word
    done
}

# Prints the first word of a command line of kubectl that is no flag.
function _drill_verb {
    while [[ ${1-} == -* ]]; do
        case $1 in -n | --namespace | --context | --kubeconfig) if [ $# -gt 1 ]; then shift; fi ;; esac
        shift
    done
    echo "${1-}"
}

# Runs a program. Assignments may come before it, as for `env`.
function _drill_run {
    local name value
    local -a _drill_words settings
    settings=()
    for name in KUBECONFIG ETCDCTL_ENDPOINTS ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY; do
        eval "value=\${$name-}"
        if [ -n "$value" ]; then set -- "$name=$value" "$@"; fi
    done
    while [[ ${1-} == *=* ]]; do
        _drill_rename env "$1"
        value="${_drill_words[*]}"
        _drill_translate env "${value#*=}"
        settings+=("${1%%=*}=${_drill_words[*]}")
        shift
    done
    # Their default addresses may be those of the user's own servers.
    case ${1-}:${2-} in
        kubectl:*)
            shift
            case $(_drill_verb "$@") in
                exec)
                    # The paths in it are the container's.
                    command env ${settings[@]+"${settings[@]}"} "$MINIRAFT_DRILL/.drill/terminal/exec/kubectl" "$@"
                    return
                    ;;
                cp)
                    echo "kubectl: etcd's image has no tar to copy with; on the node, cp the file from /var/lib/etcd" >&2
                    return 1
                    ;;
                describe) value="cat /etc/kubernetes/manifests/etcd.yaml" ;;
                logs) value='crictl logs $(crictl ps -aql)' ;;
                *) value="crictl ps, or cat /etc/kubernetes/manifests/etcd.yaml" ;;
            esac
            if [ ! -d "$MINIRAFT_DRILL/.drill/programs" ]; then
                echo "kubectl: this drill runs only etcd; use $value" >&2
                return 1
            fi
            set -- kubectl "$@"
            ;;
        miniraft:open)
            shift 2
            set -- "$MINIRAFT_DRILL/.drill/terminal/jobs/open" "$@"
            ;;
        chown:*)
            if [[ " $* " == *" etcd:etcd "* ]]; then
                echo "chown: leave this out; a drill's etcd runs as you" >&2
                return 1
            fi
            ;;
        etcdctl:* | etcdctl-py:* | miniraft:doctor | miniraft:backup | miniraft:du | miniraft:top | \
            miniraft:history | miniraft:revert | miniraft:ls)
            if [[ $* != *--endpoints* && ${settings[*]-} != *ETCDCTL_ENDPOINTS=* ]]; then
                settings+=("ETCDCTL_ENDPOINTS=$MINIRAFT_DRILL_ENDPOINT")
            fi
            ;;
    esac
    _drill_rename "$@"
    _drill_translate "$1" ${_drill_words[@]+"${_drill_words[@]}"}
    command env ${settings[@]+"${settings[@]}"} "$1" ${_drill_words[@]+"${_drill_words[@]}"}
}

for _drill_name in ls tree find stat file du cat less more head tail grep egrep sed awk diff wc tee \
    vi vim view nvim nano emacs cp mv rm mkdir rmdir touch ln chmod chown tar \
    openssl curl kubectl etcdctl etcdutl etcdctl-py; do
    eval "function $_drill_name { _drill_run $_drill_name \"\$@\"; }"
done
unset _drill_name
if [ -n "${ZSH_VERSION-}" ]; then setopt no_nomatch; fi

function k { _drill_run kubectl "$@"; }

function miniraft {
    case ${1-} in
        open | rescue | doctor | backup | du | top | history | revert | ls) _drill_run miniraft "$@" ;;
        *) command miniraft "$@" ;;
    esac
}

function cd {
    local -a _drill_words
    _drill_translate cd "$@"
    builtin cd ${_drill_words[@]+"${_drill_words[@]}"}
}

function sudo {
    while [[ ${1-} == -* ]]; do
        case $1 in -u | -g | --user) if [ $# -gt 1 ]; then shift; fi ;; esac
        shift
    done
    case ${*-} in
        "" | su | "su -" | "su root" | "su - root" | bash | zsh | sh)
            _drill_log_in "${MINIRAFT_DRILL_NODE:-cp1}" # on a real node, an `exit` follows
            echo "A drill needs no root: go on in this shell. For the real sudo, open another terminal."
            ;;
        apt* | dnf* | yum* | brew* | snap*)
            echo "sudo gives no root in a drill's terminal; install programs in another one. etcdctl is here." >&2
            return 1
            ;;
        *) _drill_run "$@" ;;
    esac
}

function scp {
    echo "In a drill, cp stands in for scp, as in: cp cp1/etc/kubernetes/pki/ca.crt cp2/etc/kubernetes/pki/" >&2
    return 1
}

function ssh {
    local node="${1-}"
    node="${node#*@}"
    if [[ $node != [a-z]* || $node == */* || ! -d $MINIRAFT_DRILL/$node/etc ]]; then
        echo "In a drill's terminal, ssh reaches only the drill's nodes, as in: ssh cp1" >&2
        return 255
    elif [ $# -gt 1 ]; then
        shift
        (export MINIRAFT_DRILL_NODE="$node" && eval "$*")
    else
        _drill_log_in "$node"
        echo "Paths and commands now mean $node, until you type exit."
    fi
}

# `ssh NODE` and `sudo -i` start no shell, so the `exit` after them must not end this one: under Compose, that
# would delete the drill. _drill_trail has the nodes to return to. After `ssh cp2; ssh cp3`, it is " cp1 cp2".
function _drill_log_in {
    if [ -z "${_drill_trail-}" ]; then
        _drill_subshell="${BASH_SUBSHELL-}${ZSH_SUBSHELL-}"
        function exit { _drill_log_out $? "$@"; }
        function logout { _drill_log_out $? "$@"; }
        # Ctrl-D cannot call a function. With this option, the shell asks for `exit` instead.
        if [[ ! -o ignoreeof ]]; then
            set -o ignoreeof
            _drill_guards_eof=yes
        fi
    fi
    _drill_trail="${_drill_trail-} ${MINIRAFT_DRILL_NODE:-cp1}"
    export MINIRAFT_DRILL_NODE="$1"
    _drill_mark_prompt "($1) "
}

# $1 is the status of the last command, and $2 the argument of `exit`.
function _drill_log_out {
    if [ "${BASH_SUBSHELL-}${ZSH_SUBSHELL-}" != "$_drill_subshell" ]; then builtin exit "${2-$1}"; fi
    export MINIRAFT_DRILL_NODE="${_drill_trail##* }"
    _drill_trail="${_drill_trail% *}"
    if [ -n "$_drill_trail" ]; then _drill_mark_prompt "($MINIRAFT_DRILL_NODE) "; else _drill_end_logins; fi
    echo "Paths and commands now mean $MINIRAFT_DRILL_NODE."
}

function _drill_end_logins {
    _drill_mark_prompt ""
    if [ -n "${_drill_guards_eof-}" ]; then set +o ignoreeof; fi
    unset -f exit logout
    unset _drill_trail _drill_guards_eof
}

# Puts $1 before the prompt, in place of the previous mark.
function _drill_mark_prompt {
    if [ -n "${PS1-}" ]; then PS1="$1${PS1/"${_drill_mark-}"/}"; fi
    _drill_mark="$1"
}

# Each `miniraft drill env` begins on cp1.
if [ -n "${_drill_trail-}" ]; then _drill_end_logins; fi
