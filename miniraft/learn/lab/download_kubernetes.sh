# A step of the Dockerfile: downloads the programs of Kubernetes into the directory $1.
#
# KUBERNETES_VERSION is their version; without one, nothing is downloaded. KUBERNETES_RELEASES is the URL of
# dl.k8s.io's releases, or of a mirror with the same paths.
set -eu
[ -n "${KUBERNETES_VERSION-}" ] || exit 0
cd "$1"

# Ends the build with the URL $1 and the reason $2.
fail() {
    echo "Kubernetes could not be downloaded from $1" >&2
    echo "  $2" >&2
    echo "To use a mirror, set KUBERNETES_RELEASES to the URL that takes the place of $KUBERNETES_RELEASES" >&2
    exit 1
}

# Saves the URL $1 as the file $2.
download() {
    reason=$(curl --fail --location --silent --show-error --connect-timeout 30 --speed-time 60 \
        --output "$2" "$1" 2>&1) || fail "$1" "$(echo "$reason" | head -n 1)"
}

for program in kube-apiserver kube-controller-manager kube-scheduler kubectl; do
    url="${KUBERNETES_RELEASES%/}/v$KUBERNETES_VERSION/bin/linux/$(dpkg --print-architecture)/$program"
    echo "Downloading $program"
    download "$url" "$program"
    download "$url.sha256" "$program.sha256"
    if [ "$(sha256sum <"$program")" != "$(cat "$program.sha256")  -" ]; then
        fail "$url" "The file does not have the checksum in $program.sha256."
    fi
    rm "$program.sha256"
    chmod 0755 "$program"
done
