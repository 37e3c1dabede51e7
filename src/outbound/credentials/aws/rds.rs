//! IAM tokens for RDS and Aurora, which accept them as the password of a new connection.

use std::borrow::Cow;

use super::{AwsIdentity, region_of};
use crate::common::error::Failure;
use crate::config::{Database, Host, Secret};
use crate::outbound::http_client::encode_component;

/// `database` with a new token for `host` as its password, if it uses IAM authentication.
pub(crate) async fn with_iam_token<'a>(
    database: &'a Database,
    host: &Host,
) -> Result<Cow<'a, Database>, Failure> {
    let Some(iam) = &database.iam else {
        return Ok(Cow::Borrowed(database));
    };
    let name = iam.host.as_ref().unwrap_or(&host.name);
    let endpoint = Host::new(name.to_ascii_lowercase(), iam.port.unwrap_or(host.port));
    let url = format!(
        "https://{endpoint}/?Action=connect&DBUser={}",
        encode_component(&database.user)
    );
    let identity = AwsIdentity {
        profile: iam.profile.clone(),
        role: None,
    };
    // Boxed, or it would enlarge every future that opens a connection.
    let (url, _) = Box::pin(async {
        let region = identity
            .region(iam.region.as_deref().or(region_of(&endpoint.name)))
            .await?;
        identity.presign(&url, "rds-db", &region).await
    })
    .await
    .map_err(|failure| failure.within("create an RDS IAM token"))?;
    let password = Some(Secret::new(url.trim_start_matches("https://")));
    Ok(Cow::Owned(Database {
        password,
        ..database.clone()
    }))
}
