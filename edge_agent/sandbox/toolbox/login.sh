# The login shell for Dropbear. Restore the task's environment, and start the image's best shell.
for name in HOME LD_PRELOAD LOGNAME NSS_WRAPPER_GROUP NSS_WRAPPER_PASSWD PATH PWD SHELL USER; do
    unset $name
    eval "[ -z \"\${INTERTIE_SSH_$name+set}\" ] || export $name=\"\$INTERTIE_SSH_$name\""
    unset INTERTIE_SSH_$name
done
cd "$PWD"
unset OLDPWD
# Dropbear finds no ports on a Unix socket, and writes invalid text instead.
export SSH_CLIENT="127.0.0.1 0 22" SSH_CONNECTION="127.0.0.1 0 127.0.0.1 22"
case $2 in
    /usr/lib*/sftp-server) exec $toolbox/sftp-server ;;
esac
export PATH="$PATH:$toolbox/bin"
# Only a workspace gets a login shell. In a task, /etc/profile would replace PATH.
if [ -e /etc/profile.image ]; then
    [ $# = 0 ] && set -- -l
    unset SHLVL  # Otherwise bash does not read ~/.bashrc before a command.
fi
for SHELL in "$SHELL" /bin/bash /bin/sh; do
    [ -x "$SHELL" ] && export SHELL && exec "$SHELL" "$@"
done
export SHELL=$toolbox/applets/sh PATH="$PATH:$toolbox/applets"
exec $SHELL "$@"
