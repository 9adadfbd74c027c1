"""Carry Pillow images as raw pixels, so that no image parser reads what a region sends."""

from numbers import Rational
from typing import Any

_MAX_SIDE = 1 << 24


def types(pillow: Any) -> tuple[type, ...]:
    """Return the classes that `split` accepts."""
    return (pillow.Image,)


def split(_: Any, image: Any) -> tuple[object, ...]:
    """Return the parts of an image. Raises TypeError."""
    if getattr(image, "n_frames", 1) > 1:
        raise TypeError("an image with several frames is not supported, but a list of frames is")
    pixels = image.tobytes()  # This also loads the palette and the metadata of a file.
    palette = (image.palette.mode, bytes(image.getpalette(None))) if image.palette else ("", b"")
    info = {key: _plain(value) for key, value in image.info.items()}
    return (image.mode, image.size, pixels, palette, info, image.format)


def _plain(value: object) -> object:
    """Convert the fractions of TIFF and Exif, which have a class of their own."""
    if isinstance(value, tuple):
        return tuple(map(_plain, value))
    return float(value) if isinstance(value, Rational) and not isinstance(value, int) else value


def join(pillow: Any, parts: list[Any]) -> object:
    """Build the image that `split` described."""
    match parts:
        case [str(mode), (int(), int()) as size, bytes(pixels), palette, dict(info), str() | None]:
            # Pillow allocates the image before it reads the pixels.
            pixel_bits = len(pillow.new(mode, (8, 1)).tobytes())
            row_bytes = (size[0] * pixel_bits + 7) // 8
            if len(pixels) != row_bytes * size[1] or max(size) > _MAX_SIDE:
                raise ValueError("an image has the wrong size")
            image = pillow.frombytes(mode, size, pixels)
            palette_mode, colors = palette
            if type(colors) is bytes and colors:
                image.putpalette(colors, palette_mode)
            image.info = info
            image.format = parts[-1]
            return image
    raise ValueError("an image has wrong parts")
