"""Splits and joins the DER values of a certificate."""

VERSION, EXTENSIONS = 0xA0, 0xA3
ED25519 = bytes.fromhex("300506032b6570")


def bounds(der):
    """Returns the start and the end of the first value's contents."""
    if der[1] < 0x80:
        return 2, 2 + der[1]
    start = 2 + der[1] - 0x80
    return start, start + int.from_bytes(der[2:start], "big")


def fields(der):
    rest = der[slice(*bounds(der))]
    while rest:
        _, end = bounds(rest)
        yield rest[:end]
        rest = rest[end:]


def encode(tag, contents):
    length = len(contents).to_bytes(1 if len(contents) < 0x100 else 2, "big")
    return bytes([tag] if len(contents) < 0x80 else [tag, 0x80 + len(length)]) + length + contents


def sequence(*values):
    return encode(0x30, b"".join(values))


def bit_string(data):
    return encode(0x03, b"\0" + data)
