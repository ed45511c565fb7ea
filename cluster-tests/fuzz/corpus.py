"""Converts between libFuzzer's directories and the committed files, which hold one input per line.

corpus.py unpack DIRECTORY FILE...
corpus.py pack DIRECTORY FILE
corpus.py dictionary SEEDS OUTPUT
"""

import re
import sys
from pathlib import Path

# Keeps the repository small: a corpus holds the shortest inputs that fit.
CORPUS_BYTES_MAX = 48 << 10
# libFuzzer names its own inputs by their hash.
UNPACKED_PREFIX = "committed-"
ESCAPES = {ord("\\"): "\\\\", ord("\n"): "\\n", ord("\r"): "\\r"}


def escape(data):
    """Returns the line for an input. `replay.rs` has the inverse."""
    line = "".join(ESCAPES.get(byte) or (chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}") for byte in data)
    # A leading # starts a comment, and editors strip a trailing space.
    if line.startswith("#"):
        line = "\\x23" + line[1:]
    return line[:-1] + "\\x20" if line.endswith(" ") else line


def unpack(directory, *files):
    directory.mkdir(parents=True, exist_ok=True)
    for file in filter(Path.exists, files):
        for number, line in enumerate(file.read_bytes().splitlines(), 1):
            if line and not line.startswith(b"#"):
                data = line.decode("unicode_escape").encode("latin-1")
                (directory / f"{UNPACKED_PREFIX}{file.parent.name}-{number}").write_bytes(data)


def pack(directory, file):
    found = [path for path in directory.iterdir() if not path.name.startswith(UNPACKED_PREFIX)]
    kept, size = [], 0
    for line in sorted(sorted(escape(path.read_bytes()) for path in found), key=len):
        size += len(line) + 1
        if line and size <= CORPUS_BYTES_MAX:
            kept.append(line)
    file.write_text("".join(f"{line}\n" for line in sorted(kept)))
    print(f"{file}: {len(kept)} of {len(found)} inputs")


def dictionary(seeds, output):
    """Writes the short string literals of the sources that the seeds name in a `# Keywords:` line."""
    args = {" "}  # libFuzzer rejects an empty dictionary.
    for patterns in re.findall(r"^# Keywords: (.*)", seeds.read_text(), re.MULTILINE):
        for pattern in patterns.split():
            sources = list(Path("src").glob(f"*/{pattern}"))
            if not sources:
                sys.exit(f"Error: {seeds}: no file matches src/*/{pattern}")
            for source in sources:
                code = source.read_text().partition("\nmod tests {")[0]
                args.update(re.findall(r'"([\w:/$.-]{2,60})"', code, re.ASCII))
    output.write_text("".join(f'"{word}"\n' for word in sorted(args)))


if __name__ == "__main__":
    {"dictionary": dictionary, "pack": pack, "unpack": unpack}[sys.argv[1]](*map(Path, sys.argv[2:]))
