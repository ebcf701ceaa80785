# fish completion for etcdutl

function __etcdutl_answer
    set -l words (commandline -opc)
    $words[1] __complete $words[2..-1] (commandline -ct) 2>/dev/null
end

complete -c etcdutl -f
complete -c etcdutl -f -a '(__etcdutl_answer | string match -rv "^:")'
complete -c etcdutl -F -n 'not __etcdutl_answer | string match -q ":4"'
