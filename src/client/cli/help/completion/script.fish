function __PROGRAM_complete
    PROGRAM __complete -- (commandline --current-process --cut-at-cursor | string collect) 2> /dev/null | string match '*'
    or __fish_complete_path (commandline --current-token --cut-at-cursor)
end
complete --command PROGRAM --no-files --arguments '(__PROGRAM_complete)'
