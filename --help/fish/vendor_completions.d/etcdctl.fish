# fish completion for etcdctl

function __etcdctl_answer
    set -l words (commandline -opc)
    $words[1] __complete $words[2..-1] (commandline -ct) 2>/dev/null
end

complete -c etcdctl -f
complete -c etcdctl -f -a '(__etcdctl_answer | string match -rv "^:")'
complete -c etcdctl -F -n 'not __etcdctl_answer | string match -q ":4"'
