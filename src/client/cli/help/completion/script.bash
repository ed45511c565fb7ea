_PROGRAM() {
    mapfile -t COMPREPLY < <(PROGRAM __complete -- "${COMP_LINE:0:COMP_POINT}" "$2" 2> /dev/null)
    if [[ ${COMPREPLY[0]-} == */ ]]; then compopt -o nospace; fi
}
complete -o default -F _PROGRAM PROGRAM
