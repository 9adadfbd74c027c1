"""The console translates conditions and progress, and escapes what a peer wrote."""

from intertie.base.clock import SystemClock
from intertie.model.run_conditions import ConditionKind, ProgressStep, RunCondition, StagingProgress
from serverlib.console.rendering import DIRECTORY, _environment


def test_a_status_is_translated_and_escaped() -> None:
    run = {
        "conditions": [RunCondition(kind=ConditionKind.LINK_DOWN, port=80, detail="<img>")],
        "progress": StagingProgress(ProgressStep.DOWNLOADING, "<img>", 30, 100, 7, "<img>"),
    }
    source = '{% import "components.html" as ui %}{{ ui.run_status(run) }}'
    page = _environment(DIRECTORY, "zh-Hans", SystemClock()).from_string(source).render(run=run)
    assert "到端口 80 的连接已中断: &lt;img&gt;" in page
    assert 'max="100" value="30"' in page
    assert "<img>" not in page
