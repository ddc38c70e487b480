//! Mapping templates of API Gateway, in Velocity Template Language (VTL) 1.7.
//!
//! `Template::parse` parses a template, and `Template::render` applies it to one request. Both are
//! pure functions with limits, so a hostile template fails with an error.
//!
//! - `parse` and `expressions` parse text into the tree of `syntax`.
//! - `render` and `evaluate` run the tree. The methods of strings, lists and maps are in `methods`.
//! - `memory` counts the bytes that a rendering holds.
//! - `functions` has `$input` and `$util`. `json` reads and writes JSON, and `path` is JSONPath.
//!
//! AWS runs Apache Velocity with two changes that this module has too. A reference without a value
//! is the empty string, so `#if($missing)` is true. A loop stops after 1,000 iterations.

mod evaluate;
mod expressions;
mod functions;
mod json;
mod memory;
mod methods;
mod parse;
mod path;
mod patterns;
mod render;
mod strings;
mod syntax;
mod value;

use std::collections::BTreeMap;

use hearth_core::bounded::{LimitExceeded, memory_limit};
use serde_json::{Map, Value};
use syntax::{Block, Macro};
use value::Heap;

/// The maximum template size, in bytes. AWS: "Mapping template size: 300 KB".
/// <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-execution-service-limits-table.html>
const TEMPLATE_MAX: usize = 300 * 1024;
/// The maximum number of references and directives in a template. It bounds memory, because each
/// takes up to 300 bytes when parsed.
const MARKS_MAX: usize = 25_000;
/// The maximum length of a name in a template, in bytes. It bounds CPU time, because names are
/// hashed at each use.
const NAME_MAX: usize = 256;
/// The base work budget of one rendering, in work units. Each payload byte adds one unit. An
/// evaluation step costs 1 unit, a collection entry 8 units, and text 1 unit per 8 bytes. This
/// stops an endless template within a second.
const WORK_MAX: usize = 5_000_000;
/// The maximum nesting depth of blocks, expressions, calls and collections.
const DEPTH_MAX: usize = 60;

/// A parsed template. It can render any number of requests.
#[derive(Debug)]
pub struct Template {
    text: String,
    nodes: Block,
    macros: BTreeMap<String, Macro>,
}

/// The request data available to a template.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The payload, as text.
    pub body: &'a str,
    /// The path parameter values.
    pub path: &'a Map<String, Value>,
    /// The first value of each parameter of the query.
    pub query: &'a Map<String, Value>,
    /// The first value of each header.
    pub headers: &'a Map<String, Value>,
    /// The object `$context`. Existing `requestOverride` and `responseOverride` members are kept,
    /// so that the response template sees the overrides that the request template set.
    pub context: &'a Value,
    pub stage_variables: &'a Map<String, Value>,
}

/// The result of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct RenderOutput {
    /// The new payload.
    pub text: String,
    /// The overrides that the template set in `$context`.
    pub overrides: Overrides,
}

/// Settings in `$context.requestOverride` and `$context.responseOverride`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overrides {
    /// `$context.requestOverride`: the objects `header`, `path` and `querystring`.
    pub request: Map<String, Value>,
    /// `$context.responseOverride`: the object `header`, and the number `status`.
    pub response: Map<String, Value>,
}

/// An error from parsing or rendering a template.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{message} at line {line}, column {column}")]
pub struct TemplateError {
    /// The reason, without the position.
    pub message: String,
    /// The line in the template, 1-based.
    pub line: usize,
    /// The column in characters, 1-based.
    pub column: usize,
}

impl std::error::Error for TemplateError {}

impl Template {
    /// Parses a template.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        let mut macros = BTreeMap::new();
        let nodes = parse::template(text, &mut macros, None);
        Ok(Self {
            nodes: nodes.map_err(|error| error.locate(text))?,
            text: text.to_owned(),
            macros,
        })
    }

    /// Applies the template to a request.
    pub fn render(&self, request: &Request<'_>) -> Result<RenderOutput, TemplateError> {
        let work = WORK_MAX.saturating_add(request.body.len());
        self.render_within(work, request)
    }

    fn render_within(
        &self,
        work: usize,
        request: &Request<'_>,
    ) -> Result<RenderOutput, TemplateError> {
        let heap = Heap::new(work, memory_limit(request.body.len()));
        render::template(&self.nodes, &self.macros, request, heap)
            .map_err(|error| error.locate(&self.text))
    }
}

impl Overrides {
    /// Returns the names and values in one section of an override, such as `header`. A list value
    /// yields several values for its name.
    pub fn values(part: Option<&Value>) -> Vec<(String, Vec<String>)> {
        let entries = part.and_then(Value::as_object).into_iter().flatten();
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        entries
            .map(|(name, value)| match value {
                Value::Array(values) => (name.clone(), values.iter().map(text).collect()),
                value => (name.clone(), vec![text(value)]),
            })
            .collect()
    }

    /// Returns the status that the template chose for the response.
    pub fn status(&self) -> Option<u16> {
        match self.response.get("status")? {
            Value::String(text) => text.trim().parse().ok(),
            value => value.as_u64().and_then(|status| status.try_into().ok()),
        }
    }
}

/// An internal error, with its byte offset in the template once that is known.
#[derive(Debug)]
struct VtlError {
    message: String,
    at: Option<usize>,
}

impl From<LimitExceeded> for VtlError {
    fn from(_: LimitExceeded) -> Self {
        Self::new("The template takes too long")
    }
}

impl VtlError {
    fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            at: None,
        }
    }

    /// Adds the position, unless a more specific one is already set.
    fn at(mut self, at: usize) -> Self {
        self.at.get_or_insert(at);
        self
    }

    fn locate(self, text: &str) -> TemplateError {
        let before = text.get(..self.at.unwrap_or(0)).unwrap_or(text);
        let line_start = before.rfind('\n').map_or(0, |end| end + 1);
        TemplateError {
            message: self.message,
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}

/// Returns the next nesting depth, or an error at the limit.
fn deeper(depth: usize) -> Result<usize, VtlError> {
    if depth >= DEPTH_MAX {
        return Err(VtlError::new(format!(
            "More than {DEPTH_MAX} levels of nesting"
        )));
    }
    Ok(depth + 1)
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    use super::{Overrides, RenderOutput, Request, Template, TemplateError};

    const BODY: &str = r#"{"a": 1, "b": "two", "c": [1, {"d": "x/y"}], "n": null, "t": true,
    "o": {"k": "v", "l": []}, "s": "it's \"q\""}"#;

    static CONTEXT: LazyLock<Value> = LazyLock::new(|| {
        json!({
            "stage": "dev", "requestTimeEpoch": 1_700_000_000_000_i64, "httpMethod": "POST",
            "identity": {"sourceIp": "192.0.2.1", "user": null},
        })
    });

    fn within(
        work: Option<usize>,
        template: &str,
        body: &str,
    ) -> Result<RenderOutput, TemplateError> {
        let map = |value: Value| value.as_object().cloned().unwrap_or_default();
        let request = Request {
            body,
            path: &map(json!({"id": "7"})),
            query: &map(json!({"q": "x y&z"})),
            headers: &map(json!({"Accept": "*/*"})),
            context: &CONTEXT,
            stage_variables: &map(json!({"v1": "one"})),
        };
        let template = Template::parse(template)?;
        match work {
            Some(work) => template.render_within(work, &request),
            None => template.render(&request),
        }
    }

    fn render(template: &str, body: &str) -> String {
        match within(None, template, body) {
            Ok(rendered) => rendered.text,
            Err(broken) => format!("error: {broken}"),
        }
    }

    /// Renders each template with `BODY` and compares the texts.
    fn check(cases: &[(&str, &str)]) {
        for (template, expected) in cases {
            assert_eq!(render(template, BODY), *expected, "{template}");
        }
    }

    /// Responses recorded from AWS: `test_input_path_template_formatting` and
    /// `test_input_body_formatting` in LocalStack's tests.
    #[test]
    fn payloads_print_as_at_aws() {
        let missing = r##"#set($r = $input.path("$.json.x")){"body": $r, "nested": $r.nested, "isNull": #if( $r == $null )"true"#else"false"#end, "isEmptyString": #if( $r == "" )"true"#else"false"#end}"##;
        let null = r#"{"body": , "nested": , "isNull": "true", "isEmptyString": "true"}"#;
        let list = r#"{"body": [], "nested": , "isNull": "false", "isEmptyString": "false"}"#;
        let json = r#"#set($result = $input.path("$.json"))$result"#;
        let urls = "$util.urlEncode($input.body)&$util.urlEncode($input.body.testAccess)";
        for (template, body, expected) in [
            (json, r#"{"json": {"foo": "bar"}}"#, "{foo=bar}"),
            (json, r#"{"json": [{"foo": "bar"}]}"#, r#"[{"foo":"bar"}]"#),
            (
                json,
                r#"{"json": {"foo": [{"a": "b"}]}}"#,
                r#"{foo=[{"a":"b"}]}"#,
            ),
            (json, r#"{"json": {"z": "y", "b": 1}}"#, "{z=y, b=1}"),
            (missing, "", null),
            (missing, r#"{"json": {"x": null}}"#, null),
            (missing, r#"{"json": {"x": []}}"#, list),
            ("#set($result = $input.body)$result", "", "{}"),
            ("a=$input.body", "some raw data", "a=some raw data"),
            (
                urls,
                r#"{"some": "value"}"#,
                "%7B%22some%22%3A+%22value%22%7D&",
            ),
            (urls, "some raw data", "some+raw+data&"),
        ] {
            assert_eq!(render(template, body), expected, "{template} {body}");
        }
    }

    #[test]
    fn directives_run() {
        check(&[
            ("#if(false)a#elseif(1 == 1)b#{else}c#end", "b"),
            (
                "#if($x)missing values are true#end#if(!$x)a#end#if($x == '')b#end",
                "missing values are trueb",
            ),
            (
                "#foreach($i in [1..3])$i#if($foreach.hasNext),#end#end",
                "1,2,3",
            ),
            (
                "#foreach($v in $input.path('$.o'))$velocityCount:$v #end",
                "1:v 2:[] ",
            ),
            (
                "#foreach($i in [1..3])#foreach($j in [1..3])$i$j #if($j==2)#break#end#end#end",
                "11 12 21 22 31 32 ",
            ),
            (
                "#foreach($i in [1,2])#foreach($j in [1,2])$i$j#break($foreach.parent)#end#end.",
                "11.",
            ),
            ("#foreach($i in $nope)a#end#foreach($i in 'abc')a#end.", "."),
            ("#foreach($i in [1..2000])#if($i > 999)$i#end#end", "1000"),
            ("a#stop b", "a"),
            ("#define($d)<$x>#end#set($x = 1)$d#set($x = 2)$d", "<1><2>"),
            (
                "#macro(m $a $b)<$a|$b>#end#m(1 'x')#m($input.params('id'), 2)#m(1)",
                "<1|x><7|2><1|>",
            ),
            ("#@m(1)body#end#macro(m $a)$a$bodyContent#end", "1body"),
            ("#evaluate('#set($x = 5)$x')", "5"),
            ("a #* b *# c #[[ $x #if ]]# d## e", "a  c  $x #if  d"),
            (
                "#fff #date = :date #tag(a b) # $ $5 ${5} user@host",
                "#fff #date = :date #tag(a b) # $ $5 ${5} user@host",
            ),
            (
                r"\$x \\$x \#if \\#if(true)a#end \#no \a",
                r"$x \ #if \a \#no \a",
            ),
        ]);
    }

    /// Velocity omits the trailing spaces and the line break after a directive that ends its line.
    #[test]
    fn lines_of_directives_leave_no_trace() {
        check(&[
            ("  #set($x = 1)  \n  #set($y = 2)\n$x$y", "12"),
            ("a\n  #set($x = 1)\nb", "a\n  b"),
            ("#if(true)  \n a\n#else\n b\n#end\n c", " a\n c"),
            ("#foreach($i in [1, 2])\n$i\n#end\n.", "1\n2\n."),
            ("a ## comment\r\nb", "a b"),
        ]);
    }

    #[test]
    fn expressions_have_values() {
        check(&[
            ("#set($x = 1 + 2 * 3 - 4 / 2 % 2)$x", "7"),
            (
                "#set($x = (1 + 2) * 3)$x #set($x = -7 / 2)$x #set($x = 7.0 / 2)$x",
                "9-33.5",
            ),
            ("#set($x = 1)#set($x = $x / 0)$x#set($x = 'a' - 1)$x", "11"),
            (
                "#set($x = $context.requestTimeEpoch + 86400)$x",
                "1700000086400",
            ),
            ("#set($x = $nope + 1)$x#set($x = 1 + 2 + 'a')$x", "13a"),
            (
                "#if(1 == '1' && 1.0 == 1)a#end#if('a' < 'b')b#end#if(2 ge 2 and not (1 gt 2))c#end",
                "ac",
            ),
            ("#if('x')a#end#if(1)b#end#if($x && false || true)c#end", "c"),
            (
                "#set($x = [1, 'a', [2.5, true], {'k': $nope}])$x $x[0] $x[-1] $x[2][0]",
                "[1, a, [2.5, true], {k=}] 1 {k=} 2.5",
            ),
            (
                r#"#set($x = "a""b$input.params('id')#if(true)c#end \u0041")$x#set($x = '$x''')$x"#,
                "a\"b7c A$x'",
            ),
            (
                "#set($x = {'a': 1})#set($x.b = 2)#set($x['c'] = 3)$x#set($y = $x)$y.put('d', 4)$x.d",
                "{a=1, b=2, c=3}4",
            ),
            (
                "#set($x = 1.0E10)$x #set($x = 0.0001)$x #set($x = 100.0)$x",
                "1.0E101.0E-4100.0",
            ),
            (
                "$x $!x ${x} $x.y.z() $x[0] $context.identity|$context.identity.sourceIp|${stageVariables.v1}s",
                "     |192.0.2.1|ones",
            ),
        ]);
    }

    #[test]
    fn methods_of_java_work() {
        check(&[
            (
                "#set($s = 'Hello, Wörld')$s.length() $s.substring(7) $s.substring(0, 5) $s.indexOf('l', 4) $s.charAt(1)",
                "12 Wörld Hello 10 e",
            ),
            (
                "#set($s = 'a1b22c')$s.replaceAll('([0-9])+', '<$1>') $s.replaceFirst('\\d', '') $s.matches('\\w+') $s.toUpperCase()",
                "a<1>b<2>c ab22c true A1B22C",
            ),
            (
                "#set($s = 'a,b,,c,,')$s.split(',').size()#foreach($x in $s.split(','))[$x]#end",
                "4[a][b][][c]",
            ),
            (
                "#set($l = [])$l.add('a') $l.add(2) $l.contains('a') $l.indexOf(2) $l.remove(0) $l $l.isEmpty() $l.size()",
                "true true true 1 a [2] false 1",
            ),
            (
                "#set($m = {})$m.put('a', 1)$m.put('a', 2) $m.get('a') $m.containsKey('b') $m.keySet() $m.size()",
                "1 2 false [a] 1",
            ),
            (
                "#set($m = {'x': 1})#foreach($e in $m.entrySet())$e.key=$e.value $e#end",
                "x=1 x=1",
            ),
            (
                "#set($Integer = 0)#set($n = $Integer.parseInt('12') + 1)$n",
                "13",
            ),
            (
                "$input.path('$').keySet() $input.path('$.c').size() $input.body.length().toString().length()",
                "[a, b, c, n, t, o, s] 2 3",
            ),
            (
                "#set($x = 'abc')\n$x.substring(9)",
                "error: Index 9 out of bounds for length 3 at line 2, column 1",
            ),
            (
                "#set($x = [1])$x[5]",
                "error: Index 5 out of bounds for length 1 at line 1, column 15",
            ),
        ]);
    }

    #[test]
    fn input_and_util_work() {
        let escaped = r#"{\"k\":\"v\",\"l\":[]}"#;
        check(&[
            (
                "$input.params('id') $input.params('q') $input.params('accept') $input.params('x').",
                "7 x y&z */* .",
            ),
            (
                "$input.params()",
                "{path={id=7}, querystring={q=x y&z}, header={Accept=*/*}}",
            ),
            (
                "$input.json('$.c') $input.json('$.zz') $input.json('$.b') $input.path('$.c')",
                r#"[1,{"d":"x/y"}] "" "two" [1,{"d":"x\/y"}]"#,
            ),
            ("$util.escapeJavaScript($input.json('$.o'))", escaped),
            (
                r#"$util.escapeJavaScript($input.path('$.s')).replaceAll("\\'", "'") $util.escapeJavaScript('é/')"#,
                r#"it's \"q\" \u00E9\/"#,
            ),
            (
                "$util.urlEncode($input.params('q')) $util.urlDecode('a%20b+c')",
                "x+y%26z a b c",
            ),
            (
                "$util.base64Encode('é') $util.base64Decode('w6k=') $util.base64Decode('w6k')",
                "w6k= é é",
            ),
            (
                "$util.parseJson('{\"a\": [1, 2]}').a[1] $util.nope(1).",
                "2 .",
            ),
        ]);
    }

    /// `$input.json('$')` reads a form body as a single string. Templates rely on this to forward
    /// forms.
    #[test]
    fn payloads_are_read_permissively() {
        for (body, expected) in [
            ("a=b&c=d", r#""a=b&c=d""#),
            ("", "{}"),
            ("{a:b, 'c':'d e',}", r#"{"a":"b","c":"d e"}"#),
            (" 1e3 ", "1000.0"),
            (
                r#"["\u00e9\ud83d\ude00\n", 1.50, NaN, 12345678901234567890]"#,
                "[\"é😀\\n\",1.5,NaN,12345678901234567890]",
            ),
            (
                r#"{"z":1,"a":{"b":[true,null]}}"#,
                r#"{"z":1,"a":{"b":[true,null]}}"#,
            ),
            (
                r#"{"a":"#,
                "error: The JSON ends too early at line 1, column 1",
            ),
            ("[1 ]]", "[1]"),
        ] {
            assert_eq!(render("$input.json('$')", body), expected, "{body}");
        }
    }

    #[test]
    fn json_paths_find_values() {
        let body = r#"{"store": {"book": [{"t": "a", "p": 8.95, "isbn": "1"}, {"t": "b", "p": 12}, {"t": "c", "p": 22}],
        "x-y": {"k": 1, "z w": 2}}, "price": 10, "e": []}"#;
        for (path, expected) in [
            ("$.store.book[0].t", r#""a""#),
            ("$.store.book[-1].t", r#""c""#),
            ("$.store.book[*].t", r#"["a","b","c"]"#),
            ("$..t", r#"["a","b","c"]"#),
            ("$.store.book[0,1].t", r#"["a","b"]"#),
            ("$.store.book[-2:].t", r#"["b","c"]"#),
            ("$.store.book[9]", r#""""#),
            ("$.store.nope.x", r#""""#),
            ("$.store.book[*].nope", "[]"),
            ("$.e", "[]"),
            ("store.x-y.k", "1"),
            ("$[\"store\"][\"x-y\"][\"z w\"]", "2"),
            ("$.store.x-y[\"k\",\"z w\"]", r#"{"k":1,"z w":2}"#),
            ("$.store.book.length()", "3"),
            ("$.store.book[?(@.p < $.price)].t", r#"["a"]"#),
            ("$.store.book[?(@.isbn)].t", r#"["a"]"#),
            (
                "$.store.book[?(!@.isbn && @.p > 13 || @.t == \"b\")].t",
                r#"["b","c"]"#,
            ),
            ("$.store.book[?(@.t in [\"a\", \"c\"])].t", r#"["a","c"]"#),
            ("$.store.book[?(@.t =~ /[AB]/i)].t", r#"["a","b"]"#),
            (
                "$.store.book[x]",
                "error: A JSONPath has [x], which is no position or name at line 1, column 1",
            ),
            (
                "$.store.",
                "error: A JSONPath must not end with a dot at line 1, column 1",
            ),
            (
                "$ .x",
                "error: The JSONPath $ .x is invalid at character 2 at line 1, column 1",
            ),
        ] {
            let template = format!("$input.json('{path}')");
            assert_eq!(render(&template, body), expected, "{path}");
        }
    }

    /// The template of a response sees the overrides that the request's template set.
    #[test]
    fn overrides_are_returned_and_kept() {
        let request = r#"#set($name = "q")#set($context.requestOverride.querystring[$name] = "1")
        $context.requestOverride.path.put("id", "8")
        #set($context.requestOverride.header.X-Amz-Target = ["a", "b"])
        #set($context.responseOverride.status = 444)#set($context.responseOverride.custom = "c")"#;
        let Overrides { request, response } = within(None, request, "").unwrap().overrides;
        assert_eq!(
            Value::from(request.clone()),
            json!({"path": {"id": "8"}, "header": {"X-Amz-Target": ["a", "b"]}, "querystring": {"q": "1"}}),
        );
        let headers = Overrides::values(request.get("header"));
        assert_eq!(
            headers,
            [(
                "X-Amz-Target".to_owned(),
                vec!["a".to_owned(), "b".to_owned()]
            )]
        );

        let none = Map::new();
        let context = json!({"requestOverride": request, "responseOverride": response});
        let template = "$context.responseOverride.status $context.responseOverride.custom \
            $context.requestOverride.path.id#set($context.responseOverride.header.a = 1)";
        let rendered = Template::parse(template).unwrap().render(&Request {
            body: "",
            path: &none,
            query: &none,
            headers: &none,
            context: &context,
            stage_variables: &none,
        });
        let RenderOutput { text, overrides } = rendered.unwrap();
        assert_eq!((text.as_str(), overrides.status()), ("444 c 8", Some(444)));
        assert_eq!(overrides.response["header"], json!({"a": 1}));
    }

    /// The templates of an application with DynamoDB, and of one that responds in XML.
    #[test]
    fn templates_of_real_applications_render() {
        let list = "#set($inputRoot = $input.path('$'))\n[\n#foreach($elem in $inputRoot.Items) \n    {\n    \"id\": \"$elem.id.S\"\n    }#if($foreach.hasNext),#end\n    \n#end\n]";
        let body = r#"{"Items": [{"id": {"S": "1"}}, {"id": {"S": "2"}}]}"#;
        let rendered: Value = serde_json::from_str(&render(list, body)).unwrap();
        assert_eq!(rendered, json!([{"id": "1"}, {"id": "2"}]));

        let xml = "#set($inputBody= $util.parseJson($input.path('$').body))\n<pet>##\n#set($details= $inputBody.pet)\n<a #foreach($key in $details.keySet()) $key=\"$util.escapeJavaScript($details.get($key))\"#end/>##\n#if($inputBody.tags.size()>0)\n<tags>##\n#foreach($elem in $inputBody.tags)\n<tag name = \"$elem.name\"/>##\n#end\n</tags>##\n#else\n<tags/>##\n#end\n</pet>";
        let body = json!({"body": r#"{"pet": {"name": "Rex"}, "tags": [{"name": "t"}]}"#});
        assert_eq!(
            render(xml, &body.to_string()),
            "<pet><a  name=\"Rex\"/><tags><tag name = \"t\"/></tags></pet>"
        );
    }

    #[test]
    fn broken_templates_name_their_position() {
        check(&[
            (
                "a\n#set($x = 'ab')#evaluate('$x.charAt(2)')",
                "error: Index 2 out of bounds for length 2 at line 2, column 6",
            ),
            (
                "a\n$stageVariables.v1#foreach($i in [1..99999999])#end",
                "error: The template takes too long at line 2, column 1",
            ),
            ("a\n #if($x", "error: Expected ')' at line 2, column 8"),
            ("#if(true)a", "error: Expected #end at line 1, column 11"),
            (
                "a#end",
                "error: A directive ends a block that was not opened at line 1, column 6",
            ),
            ("é${x", "error: Expected '}' at line 1, column 5"),
            (
                "#set($x = \"a",
                "error: Expected the end of the text in quotes at line 1, column 11",
            ),
            (
                "#include('a')",
                "error: #include has no files to read here at line 1, column 9",
            ),
        ]);
    }

    /// Templates that loop or grow forever stop at the work limit.
    #[test]
    fn hostile_templates_end_with_an_error() {
        let nested =
            |open: &str, close: &str| format!("{}1{}", open.repeat(9_000), close.repeat(9_000));
        let grow = "#set($s = 'aaaaaaaa')#foreach($i in [1..40])#set($s = \"$s$s\")#end";
        for template in [
            "#macro(m)#m()#end#m()",
            "#define($d)$d#end$d",
            "#set($x = '#evaluate($x)')#evaluate($x)",
            "#set($l = [1..999])#foreach($a in $l)#foreach($b in $l)$a#end#end",
            "#set($l = [])$l.add($l)$l",
            "#set($a = [1])#foreach($i in [1..50])#set($a = [$a, $a])#end$a",
            "#set($a = [1..999999999999])",
            "#set($s = 'aaaa')#foreach($i in [1..99])#set($z = $s.matches(\"(a?){99}$i\"))#end",
            grow,
            &nested("$x[", "]"),
            &nested("#if(true)", "#end"),
            &format!("#set($x = {})", nested("(", ")")),
            &format!("#set($x = {})", nested("[", "]")),
            &format!("$input.json('$[?({})]')", nested("(", ")")),
            &" ".repeat(400_000),
        ] {
            let rendered = within(Some(200_000), template, BODY);
            assert!(rendered.is_err(), "{}", &template[..template.len().min(80)]);
        }
    }

    #[test]
    fn filters_in_filters_have_a_limit_of_their_depth() {
        let template = format!("$input.path('${}')", "[?(@".repeat(2_000));
        assert!(render(&template, BODY).contains("levels of nesting"));
    }

    #[test]
    fn only_texts_in_use_count_as_memory() {
        let body = "a".repeat(100_000);
        let dropped = "#foreach($i in [1..150])#set($s = $input.body + $i)#end$s.length()";
        assert_eq!(render(dropped, &body), "100003");
        let retained = "#set($l = [])#foreach($i in [1..150])$l.add($input.body.concat('b'))#end";
        assert!(render(retained, &body).contains("too much memory"));
    }

    #[test]
    fn a_large_document_passes_through_without_being_parsed() {
        let body = format!("[{}0]", r#"{"":0},"#.repeat(100_000));
        assert_eq!(render("$input.json('$')", &body), body);
        assert!(render("$input.json('$[0]')", &body).contains("too much memory"));
    }

    proptest! {
        /// Any mix of the language's parts is rendered or rejected, without a panic.
        #[test]
        fn no_template_panics(parts in prop::collection::vec(prop::sample::select(vec![
            "$", "$!", "#", "\\", "{", "}", "(", ")", "[", "]", "\"", "'", ",", ".", "..", ":", "=", "-", "1",
            " ", "\n", "é😀", "x", "$x", "${x", "$l", "$m.k", ".add($l)", ".put('k', $m)", ".get(", ".size()",
            ".substring(1)", ".charAt(-1)", ".split('')", ".replaceAll('.', \"$1\")", ".remove(0)", "[-1]",
            "#set($x=", "#set($l=[1,$x])", "#set($m={'k':$x})", "#set($s='é😀a')", "$s", "#if(", "#if($x)", "#else",
            "#elseif(true)", "#end", "#foreach($x in $l)", "#define($x)", "#macro(m $x)", "#m($l)", "#break", "#stop",
            "#evaluate($s)", "##", "#*", "*#", "#[[", "]]#", "$input.json('$", "$input.path(\"$..*[?(@.a", "')", "\")",
            "$util.parseJson(", "$context.requestOverride", "+", "/ 0", "% $x", "* 99999999999999999999999999999999999",
        ]), 0..24)) {
            let _ = within(Some(20_000), &parts.concat(), BODY);
        }
    }

    #[test]
    fn a_json_path_has_a_limit_of_its_work() {
        // With a deeply nested body, each `..*` step multiplies the number of matches by the
        // nesting depth.
        let body = format!("{}1{}", "[".repeat(40), "]".repeat(40));
        for path in ["$..*", "$..*..*..*..*..*..*"] {
            let template = format!("$input.path('{path}').size()");
            let rendered = within(Some(100_000), &template, &body);
            let is_cheap = path.len() < 5;
            assert_eq!(rendered.is_ok(), is_cheap, "{path}: {rendered:?}");
        }
    }
}
