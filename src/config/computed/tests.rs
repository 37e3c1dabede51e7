use super::ComputedColumn;
use crate::config::tests::{load_texts, problems};
use crate::config::{
    Connector, Loaded, NoticeKind, Problem, Properties, TransformKind, Validation,
};

const SOURCE: &str = "name=c\ndatabase.hostname=h\ndatabase.user=u\ndatabase.dbname=d\n\
                      table.include.list=public.outbox\n";
const ROUTER: &str = "transforms=o\ntransforms.o.type=EventRouter\n\
                      transforms.o.table.field.event.payload=v\n";
const ENVIRONMENT: [(&str, &str); 2] = [
    ("CONNECT_BOOTSTRAP_SERVERS", "unused:1"),
    ("SHOP", "berlin"),
];

/// In `lines`, `~` stands for the router's prefix, and `;` for a line break.
fn load(lines: &str) -> Result<Loaded, Vec<Problem>> {
    let lines = lines.replace('~', "transforms.o.").replace(';', "\n");
    load_texts(
        &[("c.properties", &format!("{SOURCE}{ROUTER}{lines}"))],
        &ENVIRONMENT,
    )
}

fn warnings(loaded: &Loaded) -> String {
    let notices = loaded
        .notices
        .iter()
        .filter(|it| matches!(it.kind, NoticeKind::Warning));
    notices
        .map(ToString::to_string)
        .filter(|it| it.contains(".computed."))
        .collect()
}

#[test]
fn an_invalid_definition_is_rejected() {
    let deep = format!("${{a{}}}", ".b".repeat(65));
    for (option, template, expected) in [
        ("xml.v", "x", "text, json or base64"),
        ("text", "x", "needs a name"),
        ("text.a:b", "x", "needs a name"),
        ("json.v", " ", "is empty"),
        (
            "text.v",
            "é${a",
            "at character 2 is not valid: its closing brace",
        ),
        ("text.v", "${`a}", "closing backtick"),
        ("text.v", "${}", "write ${column}"),
        ("text.v", "${a.}", "write ${column}"),
        ("text.v", "${a.b[0]}", "write ${column}"),
        ("text.v", "${now()}", "write ${column}"),
        ("text.v", "${a|upper}", "only modifier"),
        ("text.v", deep.as_str(), "too deeply"),
        ("json.v", "${a.b|json}", "not to a member"),
        ("json.v", r#""${a|json}""#, "inside quotes"),
        ("json.v", "[${long} 1]", "line 1 column 10"),
        ("json.v", "{${a}:1}", "not valid JSON"),
        ("json.v", "[1${a}]", "not valid JSON"),
        ("json.v", "${a}${b}", "not valid JSON"),
        ("json.v", r#""\${a}""#, "not valid JSON"),
        ("json.v", r#""\u00${a}41""#, "not valid JSON"),
    ] {
        let error = ComputedColumn::parse(option, template).unwrap_err();
        assert!(error.contains(expected), "{template}: {error}");
    }
}

#[test]
fn an_unsupported_combination_is_rejected_by_name() {
    let avro = "value.converter=io.confluent.connect.avro.AvroConverter;\
                value.converter.schema.registry.url=http://unused";
    let avro_key = avro.replace("value", "key");
    let messages = "transforms=d,o;transforms.d.type=\
                    io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent";
    for (lines, expected) in [
        (
            "~computed.json.w={",
            "o.computed.json.w: the template is not valid JSON",
        ),
        ("~computed.json.v=1", "same column as computed.json.v"),
        ("~computed.text.w=${v}", "stored columns only"),
        ("~computed.text.id=x", "event.id: names the computed column"),
        ("~table.field.event.timestamp=v", "needs a stored column"),
        (
            "~table.field.event.key=a;~table.field.event.payload.id=v",
            "needs a stored column",
        ),
        (
            "~table.field.event.key=v;~table.field.event.payload.id=a",
            "together with table.field.event.payload.id",
        ),
        (
            "tracing.propagate=true;~tracing.span.context.field=v",
            "needs a stored column",
        ),
        (
            "~table.field.event.schema.version=v",
            "needs a stored column",
        ),
        (
            "~table.fields.additional.placement=v:header:id",
            "the header id",
        ),
        (
            r#"~table.field.event.headers=h;~computed.json.h={"id":${a}}"#,
            "the header id",
        ),
        ("~table.field.event.headers=b", "instead of bytes"),
        ("~route.by.field=b", "instead of bytes"),
        (
            "~table.fields.additional.placement=b:partition",
            "instead of bytes",
        ),
        (
            "~table.expand.json.payload=true",
            "table.expand.json.payload",
        ),
        (avro, "Avro (value.converter)"),
        (avro_key.as_str(), "Avro (key.converter)"),
        (messages, "logical messages"),
    ] {
        let found = problems(load(&format!(
            "~computed.text.v=x;~computed.base64.b=eA==;{lines}"
        )));
        assert!(found.concat().contains(expected), "{lines}: {found:?}");
    }
}

#[test]
fn the_rest_api_reports_an_invalid_template_under_its_property() {
    const NAME: &str = "transforms.o.computed.json.v";
    let text = format!("{ROUTER}{NAME}=[${{id}}");
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let config = Properties(pairs.map(|it| (it.0.to_owned(), it.1.to_owned())).collect());
    let answer = serde_json::json!(Validation::new(&config, &load(&text).unwrap_err()));
    let mut fields = answer["configs"].as_array().unwrap().iter();
    let field = fields.find(|it| it["value"]["name"] == NAME).unwrap();
    assert_eq!(field["definition"]["group"], "Event Router");
    assert!(
        field["value"]["errors"]
            .to_string()
            .contains("not valid JSON")
    );
}

#[test]
fn a_probable_mistake_gets_a_warning() {
    for (lines, expected) in [
        ("", ""),
        ("~computed.text.unused=x", "has no effect"),
        (
            "value.converter=org.apache.kafka.connect.json.JsonConverter",
            "quoted string",
        ),
        (
            "mark.sent.statement=UPDATE t SET state = 1 WHERE id = ANY (:ids)",
            "column \"state\"",
        ),
        (
            "mark.sent.statement=SELECT f(:ids);mark.unsent.condition=state = 0",
            "column \"state\"",
        ),
        (
            "mark.sent.statement=UPDATE t SET sent = id WHERE id = ANY (:ids) AND state = 1",
            "",
        ),
    ] {
        let loaded = load(&format!(
            "~computed.json.v=\"${{id}} # ${{state}}\";{lines}"
        ));
        let found = warnings(&loaded.unwrap());
        assert!(found.contains(expected), "{lines}: {found}");
        assert_eq!(found.is_empty(), expected.is_empty(), "{lines}: {found}");
    }
}

#[test]
fn each_file_format_keeps_references_and_resolves_placeholders() {
    const NAME: &str = "transforms.o.computed.json.v";
    let template = r#"{"a":${a},"s":"//${env:SHOP}/#","b":{"c":${b.c}}}"#;
    let properties = format!("{SOURCE}{ROUTER}{NAME}={template}");
    let mut json = serde_json::json!({});
    let mut yaml =
        "apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaConnector\nmetadata:\n  name: c\n\
                    spec:\n  class: io.debezium.connector.postgresql.PostgresConnector\n  config:\n"
            .to_owned();
    let mut server = "debezium.sink.type=kafka\ndebezium.format.value=simplestring\n".to_owned();
    for (name, value) in properties.lines().filter_map(|line| line.split_once('=')) {
        json[name] = value.into();
        yaml += &format!("    {name}: '{value}'\n");
        let section = if name.starts_with("transforms") {
            ""
        } else {
            "source."
        };
        server += &format!("debezium.{section}{name}={}\n", value.replace('$', "$$"));
    }
    for (file, text) in [
        ("c.properties", properties),
        ("c.json", json.to_string()),
        ("c.yaml", yaml),
        ("application.properties", server),
    ] {
        let loaded = load_texts(&[(file, &text)], &ENVIRONMENT).unwrap();
        assert_eq!(warnings(&loaded), "", "{file}");
        let Connector::Source(source) = &loaded.config.connectors[0] else {
            panic!("{file} has no source");
        };
        let TransformKind::EventRouter(router) = &source.routing.transforms[0].kind else {
            panic!("{file} has no router");
        };
        assert_eq!(
            router.computed[0].template,
            template.replace("${env:SHOP}", "berlin")
        );
    }
    json[NAME] = serde_json::json!({"a": "${a}"});
    let found = problems(load_texts(&[("c.json", &json.to_string())], &ENVIRONMENT));
    assert!(found.concat().contains("one quoted string"), "{found:?}");
}
