"""MkDocs hooks that turn docs/ into a site that needs no other server. See mkdocs.yml.

The pages are written for a Git host. The hooks supply what such a host does by itself: they show
the files outside docs/ that pages link to, and supply Mermaid.
"""

import os
import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from pygments.lexers import find_lexer_class_for_filename

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SOURCE = "source"
"""The directory of the site that shows linked files of the repository."""
IMAGES = (".png", ".svg")

_CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```|`[^`\n]+`|\]\(([^)\s#:]+)(#[^)\s]*)?\)", re.DOTALL | re.MULTILINE
)
_MERMAID_URI = "assets/mermaid.min.js"
_TABLE_ROW = re.compile(r"^\|.*", re.MULTILINE)
_CODE_OR_TAG = re.compile(r"(`[^`\n]+`)|<(?!br>|https?:)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add Mermaid, and every file outside docs/ that links lead to."""
    mermaid = ROOT / ".tools" / "mermaid" / "mermaid.min.js"  # from tools/environment.py
    files.append(File.generated(config, _MERMAID_URI, abs_src_path=str(mermaid)))
    linked: list[Path] = []
    for file in files.documentation_pages():
        file.content_string = _relink(file.content_string, DOCS / file.src_uri, linked)
    for path in linked:  # grows as the loop finds more links
        if files.get_file_from_path(_uri(path)) is None:
            image = path.suffix in IMAGES
            content = path.read_bytes() if image else _relink(_source_page(path), path, linked)
            hidden = InclusionLevel.NOT_IN_NAV
            files.append(File.generated(config, _uri(path), content=content, inclusion=hidden))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Make table cells read as they do on a Git host."""
    if page.file.src_uri.startswith(f"{SOURCE}/"):
        page.meta["search"] = {"exclude": True}
        return markdown
    return _TABLE_ROW.sub(lambda row: _CODE_OR_TAG.sub(_table_text, row[0]), markdown)


def on_page_content(html: str, page: Page, files: Files, **_: object) -> str:
    """Load our copy of Mermaid on pages with diagrams. The theme would take it from a CDN."""
    script = files.get_file_from_path(_MERMAID_URI)
    assert script is not None, "on_files has added it"
    if 'class="mermaid"' not in html:
        return html
    return f'{html}<script src="{script.url_relative_to(page.file)}"></script>'


def _table_text(found: re.Match[str]) -> str:
    """Unescape `|` in code, and keep a placeholder such as <NAME> from becoming an HTML tag."""
    return found[1].replace("\\|", "|") if found[1] else "&lt;"


def _uri(path: Path) -> str:
    """Return where the site keeps a file or directory of the repository."""
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    uri = f"{SOURCE}/{path.relative_to(ROOT).as_posix()}".replace("/.", "/dot-")
    if path.is_dir():
        return f"{uri}/index.md"
    if path.name == "README.md":  # MkDocs would make it the index of its directory
        return f"{uri}.md"
    return uri if path.suffix in (*IMAGES, ".md") else f"{uri}.md"


def _relink(markdown: str, origin: Path, linked: list[Path]) -> str:
    """Point the relative links of the page for `origin` into the site, and collect their targets.

    A link to a missing file stays as it is, so MkDocs reports it.
    """
    base = origin if origin.is_dir() else origin.parent

    def replace(found: re.Match[str]) -> str:
        target = Path(os.path.normpath(base / found[1])) if found[1] else None
        if target is None or not target.exists() or not target.is_relative_to(ROOT):
            return found[0]
        if not target.is_relative_to(DOCS):
            linked.append(target)
        relative = posixpath.relpath(_uri(target), posixpath.dirname(_uri(origin)) or ".")
        return f"]({relative}{found[2] or ''})"

    return _CODE_OR_LINK.sub(replace, markdown)


def _source_page(path: Path) -> str:
    """Return Markdown that shows a text file, or a directory's README and list of files."""
    title = f"# {path.relative_to(ROOT).as_posix()}\n\n"
    if path.is_dir():
        readme = path / "README.md"
        names = [entry.name for entry in sorted(path.iterdir()) if _is_shown(entry)]
        listing = "".join(f"- [`{name}`]({name})\n" for name in names if name != readme.name)
        return (f"{_source_page(readme)}\n## Files\n\n" if readme.exists() else title) + listing
    text = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        return text
    lexer = find_lexer_class_for_filename(path.name)
    return f"{title}````{lexer.aliases[0] if lexer else 'text'}\n{text.rstrip()}\n````\n"


def _is_shown(path: Path) -> bool:
    """Return whether a listing includes `path`: images, text and directories, but no caches."""
    if path.name.startswith((".", "__")):
        return False
    return path.is_dir() or path.suffix in IMAGES or b"\0" not in path.read_bytes()
