//! Shell completion scripts. They list no commands: each Tab runs the program's `__complete` command.

/// The shells that the `completion` command accepts.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

/// The script for a shell; `None` for one that is not in [`SHELLS`].
pub fn script(program: &str, shell: &str) -> Option<String> {
    let text = match shell {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        "powershell" => POWERSHELL,
        _ => return None,
    };
    Some(text.replace("PROGRAM", program))
}

// The script splits the line itself, because bash breaks `COMP_WORDS` at `=` and `:`, which endpoints contain.
const BASH: &str = r#"# bash completion for PROGRAM

_PROGRAM() {
    local line=${COMP_LINE:0:COMP_POINT} words answer word otherwise
    read -ra words <<<"$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    answer=$("${words[0]}" __completeNoDesc "${words[@]:1}" 2>/dev/null) || return
    otherwise=${answer##*:}
    COMPREPLY=()
    while IFS= read -r word; do
        [[ $word == :* ]] || COMPREPLY+=("$word")
    done <<<"$answer"
    if [[ $otherwise == 4 ]]; then
        compopt +o default 2>/dev/null
    fi
}
complete -o default -F _PROGRAM PROGRAM
"#;

const ZSH: &str = r#"#compdef PROGRAM

_PROGRAM() {
    local -a answer found
    local line
    answer=("${(@f)$(${words[1]} __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    for line in "${(@)answer}"; do
        [[ $line == :* ]] || found+=("${line//:/\\:}")
    done
    found=("${(@)found/$'\t'/:}")
    if (( ${#found} )); then
        _describe PROGRAM found
    elif [[ ${answer[-1]} != :4 ]]; then
        _files
    fi
}

if [[ ${funcstack[1]} == _PROGRAM ]]; then
    _PROGRAM "$@"
else
    compdef _PROGRAM PROGRAM
fi
"#;

const FISH: &str = r#"# fish completion for PROGRAM

function __PROGRAM_answer
    set -l words (commandline -opc)
    $words[1] __complete $words[2..-1] (commandline -ct) 2>/dev/null
end

complete -c PROGRAM -f
complete -c PROGRAM -f -a '(__PROGRAM_answer | string match -rv "^:")'
complete -c PROGRAM -F -n 'not __PROGRAM_answer | string match -q ":4"'
"#;

const POWERSHELL: &str = r#"# PowerShell completion for PROGRAM

Register-ArgumentCompleter -Native -CommandName 'PROGRAM' -ScriptBlock {
    param($wordToComplete, $commandAst, $cursorPosition)
    $words = @($commandAst.CommandElements | Select-Object -Skip 1 | ForEach-Object { "$_" })
    if ($wordToComplete -eq '') { $words += '""' }
    & PROGRAM __complete @words 2>$null | Where-Object { $_ -notmatch '^:' } | ForEach-Object {
        $name, $about = $_ -split "`t", 2
        if (-not $about) { $about = $name }
        [System.Management.Automation.CompletionResult]::new($name, $name, 'ParameterValue', $about)
    }
}
"#;
