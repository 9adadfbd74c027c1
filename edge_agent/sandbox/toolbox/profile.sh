# /etc/profile of a workspace. ssh, tmux and JupyterLab start login shells, which read it.
intertie_path=$PATH
. /etc/profile.image
# Debian's profile replaces PATH, which has the workspace's Python.
case $PATH in
    *"$intertie_path"*) ;;
    *) PATH=$intertie_path:$PATH ;;
esac
# Distributions give each user a profile that reads ~/.bashrc, but this home began empty.
for intertie_path in ~/.bash_profile ~/.bash_login ~/.profile; do
    [ -r "$intertie_path" ] && break
done
if [ "${BASH-}" ] && [ -r ~/.bashrc ] && ! grep -qs '^[^#]*bashrc' "$intertie_path"; then
    . ~/.bashrc
fi
unset intertie_path
