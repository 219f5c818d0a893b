# The exit code of the hook `before`.
exitCode: 0
