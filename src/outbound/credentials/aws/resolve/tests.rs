//! Profiles are resolved against an imitation of STS and SSO that opens no connection.

use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use hyper::{Request, Response};
use parking_lot::Mutex;
use reqsign_core::{HttpSend, StaticEnv};

use super::*;

#[derive(Debug, Clone, Default)]
struct Aws(Arc<Mutex<Vec<String>>>);

impl HttpSend for Aws {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let body = String::from_utf8_lossy(request.body());
        let text = format!("{} {:?} {body}", request.uri(), request.headers());
        self.0.lock().push(text);
        let response = if request.headers().contains_key("x-amz-sso_bearer_token") {
            r#"{"roleCredentials":{"accessKeyId":"SSO","secretAccessKey":"s","sessionToken":"t","expiration":4102444800000}}"#
        } else {
            "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ASIAROLE000000000000</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>"
        };
        Ok(Response::new(response.into()))
    }
}

/// The default profile's key and token, or the error; and the requests. `KEYS x` and `ROLE` abbreviate settings.
async fn resolve(config: &str, credentials: &str) -> (String, Vec<String>) {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join(".aws");
    fs::create_dir_all(folder.join("sso/cache")).unwrap();
    for (name, text) in [("config", config), ("credentials", credentials)] {
        let text = text
            .replace("KEYS", "aws_secret_access_key = s\naws_access_key_id =")
            .replace("ROLE", "role_arn = arn:aws:iam::123456789012:role/r");
        fs::write(folder.join(name), text).unwrap();
    }
    // Named after the SHA-1 of the session's name, `a`.
    let cache = folder.join("sso/cache/86f7e437faa5a7fce15d1ddcb9eaeaea377667b8.json");
    let token = r#"{"accessToken":"t","expiresAt":"2100-01-01T00:00:00Z"}"#;
    fs::write(cache, token).unwrap();
    let aws = Aws::default();
    let context = super::super::context().unwrap();
    let context = context.with_http_send(aws.clone()).with_env(StaticEnv {
        home_dir: Some(home.path().to_owned()),
        envs: [("AWS_SSO_ENDPOINT".into(), "http://127.0.0.1:1/sso".into())].into(),
    });
    let outcome = match keys(&context, None, "eu-west-1").await {
        Ok(Some(keys)) => keys.access_key_id + &keys.session_token.unwrap_or_default(),
        Ok(None) => "none".to_owned(),
        Err(failure) => failure.to_string(),
    };
    let requests = aws.0.lock().clone();
    (outcome, requests)
}

#[tokio::test]
async fn sections_and_files_are_combined() {
    for (config, credentials, expected) in [
        ("[default]\nregion = r\n[profile p]\nKEYS P", "", "none"),
        ("[default]\ncredential_source = EcsContainer", "", "none"),
        ("[default]\naws_session_token =", "", "none"),
        (
            "[default]\nKEYS A\n[profile default]\naws_session_token =",
            "",
            "A",
        ),
        ("[default]\nsso_account_id = 1", "[default]\nKEYS A", "A"),
        ("[profile  \"default\"]\nKEYS A", "", "A"),
        ("[default]\nregion = r\n[default]\nKEYS A", "", "A"),
        ("[default]\nROLE\n[profile default]\nKEYS B", "", "B"),
        ("[profile default]\nKEYS B\n[default]\nKEYS A", "", "A"),
        ("[default]\nKEYS A\n[profile default]\nregion = r", "", "A"),
        ("[default]\nKEYS A\naws_session_token = t", "", "At"),
        (
            "[default]\nKEYS A\naws_session_token = t",
            "[default]\nKEYS B",
            "B",
        ),
    ] {
        assert_eq!(resolve(config, credentials).await.0, expected, "{config}");
    }
}

#[test]
fn an_undecodable_secret_stops_only_its_own_profile() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let content = b"[a]\naws_access_key_id = A\naws_secret_access_key = planted\xfc\n\
        [b]\naws_access_key_id = B\naws_secret_access_key = s\nnote = \xfc\n";
    fs::write(&file, content).unwrap();
    let path = file.path().display().to_string();
    let context = Context::new().with_env(StaticEnv {
        home_dir: None,
        envs: [("AWS_SHARED_CREDENTIALS_FILE".into(), path)].into(),
    });
    let profiles = Profiles::read(&context).unwrap();
    let error = plan(&profiles, profiles.get("a"))
        .err()
        .unwrap()
        .to_string();
    let expected = "aws_secret_access_key in line 3 is not UTF-8; save the file as UTF-8";
    assert!(
        error.contains(expected) && !error.contains("planted"),
        "{error}"
    );
    assert!(plan(&profiles, profiles.get("b")).unwrap().is_some());
}

#[tokio::test]
async fn unusable_credentials_are_an_error() {
    for (settings, expected) in [
        ("ROLE", "needs source_profile"),
        ("role_arn =", "has an empty role_arn"),
        ("source_profile = p", "source_profile without role_arn"),
        (
            "ROLE\nsource_profile = p",
            "source_profile without credentials",
        ),
        ("ROLE\nsource_profile = default", "cycle"),
        (
            "ROLE\nsource_profile = p\ncredential_source = x",
            "has both",
        ),
        ("aws_access_key_id = A", "needs both"),
        ("login_session = x", "not supported"),
        ("sso_account_id = 1", "missing sso_region"),
        ("output = json\n  ROLE", "config: the lines below line 2"),
        ("KEYS A\n  [p]", "config: the lines below line 3"),
        ("KEYS A\n#[p]\nKEYS P", "line 6 repeats aws_access_key_id"),
        (
            "aws_secret_access_key = s\n[default]\naws_access_key_id = A",
            "needs both",
        ),
        ("region = r\n  ROLE\nregion = s", "are indented further"),
        ("region = r\n  ROLE\nregion =", "are indented further"),
        (
            "credential_source = EcsContainer\n[profile default]\nROLE",
            "needs source_profile",
        ),
        (
            "KEYS A\n[profile default]\ncredential_source = EcsContainer\n  ROLE",
            "are indented further",
        ),
        ("KEYS A\nstray", "config: line 4 is no"),
    ] {
        let (outcome, requests) = resolve(&format!("[default]\n{settings}"), "").await;
        assert!(outcome.contains(expected), "{settings}: {outcome}");
        assert!(requests.is_empty());
    }
}

#[tokio::test]
async fn roles_are_assumed_in_order_at_the_configured_endpoint() {
    let config = "\u{feff}[default]\nROLE\nsource_profile = b\nservices = local\n\
                  external_id = outer\nduration_seconds = 900\n\
                  [profile b]\nROLE\nsource_profile = c\nrole_session_name = inner\n\
                  [services local]\nsts =\n  endpoint_url = http://127.0.0.1:1";
    let (outcome, requests) = resolve(config, "[c]\nKEYS C").await;
    assert_eq!(outcome, "ASIAROLE000000000000t");
    let expected = [
        [
            "http://127.0.0.1:1/",
            "RoleSessionName=inner",
            "Seconds=3600",
        ],
        ["http://127.0.0.1:1/", "ExternalId=outer", "Seconds=900"],
    ];
    assert_eq!(requests.len(), 2);
    for (request, parts) in requests.iter().zip(expected) {
        assert!(parts.iter().all(|part| request.contains(part)), "{request}");
    }
}

#[tokio::test]
async fn sso_sessions_provide_keys_and_are_a_source() {
    let sso = "SSO_Session = a\nsso_account_id = 1\nsso_role_name = r\n\
               [sso-session 'a']\nsso_region = eu-west-1\nsso_start_url = http://127.0.0.1:1";
    assert_eq!(resolve(&format!("[default]\n{sso}"), "").await.0, "SSOt");
    let role = "[default]\nROLE\nsource_profile = s\nendpoint_url = http://127.0.0.1:1";
    let (outcome, requests) = resolve(&format!("{role}\n[profile s]\n{sso}"), "").await;
    assert_eq!((&*outcome, requests.len()), ("ASIAROLE000000000000t", 2));
}

#[tokio::test]
async fn a_secret_on_the_line_of_a_role_is_not_quoted() {
    let config = "[default]\nrole_arn = r aws_secret_access_key = planted\nsource_profile = c";
    let (outcome, _) = resolve(config, "[c]\nKEYS C").await;
    assert!(outcome.contains("assume the AWS role r"), "{outcome}");
    assert!(!outcome.contains("planted"), "{outcome}");
}

#[test]
fn variables_that_have_no_effect_are_named() {
    let warnings = |names: &[&str]| {
        let envs = names.iter().map(|&name| (name.into(), "/none".into()));
        super::super::ignored_variables(&Context::new().with_env(StaticEnv {
            home_dir: None,
            envs: envs.collect(),
        }))
    };
    for name in [
        "AWS_ACCESS_KEY_ID",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_SHARED_CREDENTIALS_FILE",
    ] {
        assert!(warnings(&[name]).concat().contains(name), "{name}");
    }
    assert!(warnings(&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]).is_empty());
    assert!(warnings(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]).is_empty());
}
