"""Shell scripts that exhaust a node. Each has a bound, in case nothing stops it."""

# A script prints this once it has all its memory.
READY = "ready"


def hold_memory(mib: int) -> str:
    return _allocate(mib, pause="")


def leak_memory(mib_per_second: int, up_to_mib: int) -> str:
    return _allocate(up_to_mib, pause=f'if (n % {mib_per_second} == 0) system("sleep 0.25")')


def _allocate(mib: int, pause: str) -> str:
    """Grow by 256 KiB at a time. The memory is the main process's, so an OOM kill ends the task."""
    chunk = 'chunk = sprintf("%262000s", "")'
    grow = f"for (n = 1; n <= {4 * mib}; n++) {{ kept[n] = n chunk; {pause} }}"
    return f"exec awk 'BEGIN {{ {chunk}; {grow}; system(\"echo {READY}; sleep 1d\") }}'"


def flood_processes(up_to: int) -> str:
    """Start idle processes. A failed fork ends only the subshell, and the task keeps them all."""
    fork = f"for n in $(seq {up_to}); do sleep 1d & done"
    return f"({fork}) || true; exec sleep 1d"
