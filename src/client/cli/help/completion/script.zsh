#compdef PROGRAM
_PROGRAM() {
    local -a found=(${(f)"$(PROGRAM __complete -- "${(j: :)words[1,CURRENT]}" 2> /dev/null)"})
    if (( ! $#found )); then
        _files
        return
    fi
    compadd -S '' -- ${(M)found:#*/}
    compadd -- ${found:#*/}
    return 0
}
if [[ $funcstack[1] == _PROGRAM ]]; then _PROGRAM; else compdef _PROGRAM PROGRAM; fi
