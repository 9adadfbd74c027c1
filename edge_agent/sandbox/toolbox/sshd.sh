# Serve one SSH connection on standard input. Its first line is the host key, in base64.
read -r key
if [ ! -r /etc/intertie-ssh/passwd ]; then
    echo "/etc/intertie-ssh is missing: it was deleted" >&2
    exit 1
fi
# These are changed on the way to login.sh, which restores them.
for name in HOME LD_PRELOAD LOGNAME NSS_WRAPPER_GROUP NSS_WRAPPER_PASSWD PATH PWD SHELL USER; do
    eval "[ -z \"\${$name+set}\" ] || export INTERTIE_SSH_$name=\"\$$name\""
done
# The default window of 24 KiB would allow only 80 KiB/s at a round trip of 300 ms.
exec $toolbox/dropbear -i -e -m -B -W 8388608 -r <(echo "$key" | $toolbox/busybox base64 -d)
