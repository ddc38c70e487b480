"""The lint for discarded errors."""

import runpy

import pytest

from support.harness import ROOT

violations = runpy.run_path(str(ROOT / "scripts" / "check-errors"))["violations"]


@pytest.mark.parametrize(
    "code",
    [
        "let events = json::from_slice(batch).ok();",
        "let events = json::from_slice(batch).unwrap_or(Value::Null);",
        "let events = read(batch).unwrap_or_else(|_| Vec::new());",
        "let size = text.parse().ok().unwrap_or(0);",
        "let sizes = lines.filter_map(|line| line.parse().ok());",
        "let _ = fs::remove_file(path);",
        "drop(store.write(value).await);",
        "match read() { Err(_) => None, Ok(one) => Some(one) }",
        "match select(work, beats).await { Either::Left((Err(_), _)) => pause(), _ => {} }",
        "let is_mine = claim().await.unwrap_or(false);",
        "let Ok(one) = read() else { return };",
        "if let Ok(one) = read() { keep(one); }",
        "let _ = client.send(request).await;",
        "drop(timeout(limit, store.write(value)).await);",
        "let _ = writeln!(file, line);",
    ],
)
def test_a_discarded_error_needs_a_reason(code):
    assert violations(f"fn f() {{\n{code}\n}}") == [2]
    assert violations(f"fn f() {{\n// Harmless: a reason.\n{code}\n}}") == []
    assert violations(f"// Harmless: a reason.\nfn f() {{\n{code}\n}}\nfn g() {{\n{code}\n}}") == [6]
    assert violations(f"fn f() {{\n// Harmless: a reason.\nother();\n{code}\n}}") == [4]
    assert violations(f"#[cfg(test)]\nmod tests {{\nfn f() {{\n{code}\n}}\n}}") == []


@pytest.mark.parametrize(
    "code",
    [
        "let size = text.parse().ok()?;",
        "let one = read().inspect_err(|error| { warn!(%error); }).ok();",
        "let Ok(one) = read() else { return Err(invalid()) };",
        "let one = timeout(limit, read).await.unwrap_or_else(|_| Err(late()));",
        "let name = input.name.unwrap_or_default();",
        "select! { _ = tick => {} }",
        'let text = "read().ok()";',
        "let _ = reply.send(result);",
        "drop(timeout(pause, queue.completed.notified()).await);",
        "use std::fmt::Write; let _ = writeln!(text, line);",
        "let key = json::from_slice(secret).ok().context(problem)?;",
    ],
)
def test_a_handled_error_needs_none(code):
    assert violations(f"fn f() {{\n{code}\n}}") == []
