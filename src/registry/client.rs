//! The registry of one converter, whichever API it has.

use std::time::{Duration, Instant};

use super::ids::{self, Sighting};
use super::transport::{Forbidden, Transport, unexpected};
use super::{Document, Location, apicurio, confluent, spelling};
use crate::avro::frame::SchemaId;
use crate::avro::{Registered, Schema, Subject};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{AvroConverter, RegistryApi, SchemaSelection};

const MAX_REFERENCES: usize = 1000;
const POLL: Duration = Duration::from_millis(200);

/// Records with the id would be read with the wrong schema.
#[derive(Debug, thiserror::Error)]
#[error("the registry has lost its data; restore it, because existing records would be misread")]
pub(super) struct ReusedId;

pub(super) struct Client {
    pub(super) options: AvroConverter,
    transport: Transport,
    /// Auto-registration is configured, but replaced with a lookup that waits this long for another
    /// connector to register the schema.
    dry_run: Option<Duration>,
}

impl Client {
    pub(super) fn new(options: &AvroConverter) -> Self {
        Self {
            transport: Transport::new(&options.registry),
            options: options.clone(),
            dry_run: None,
        }
    }

    pub(super) fn read_only(options: &AvroConverter, patience: Duration) -> Self {
        let mut client = Self::new(options);
        if options.selection == SchemaSelection::Register {
            client.options.selection = SchemaSelection::Lookup;
            client.dry_run = Some(patience);
        }
        client
    }

    /// Asks for a subject that need not exist, since listing subjects can be slow or forbidden.
    pub(super) async fn probe(&mut self) -> Result<(), Failure> {
        let subject = Subject {
            group: self.options.group.clone(),
            name: "walpost-check".to_owned(),
        };
        match self.fetch(&Location::Version(subject, None)).await {
            Err(failure) if !failure.is_caused_by::<Forbidden>() => Err(self.named(failure)),
            _ => Ok(()),
        }
    }

    /// The schema to write with, for an event whose own schema is `derived`. The subject decides
    /// how its `scrubbed` names are spelled.
    pub(super) async fn for_writing(
        &mut self,
        subject: &Subject,
        derived: &str,
        scrubbed: &[String],
    ) -> Result<Registered, Failure> {
        let framing = self.options.framing;
        let failure = match self.select(subject, derived, scrubbed).await {
            Ok(Some(found))
                if framing.headers || framing.id_bytes == 8 || i32::try_from(found.id).is_ok() =>
            {
                let id = SchemaId::Number(framing.id, found.id);
                match self
                    .verify_id(id, Some(subject.name.clone()), &found.schema)
                    .await
                {
                    Ok(()) => return Ok(found),
                    Err(failure) => failure.within(&format!("schema id {}", found.id)),
                }
            }
            Ok(Some(found)) => {
                Failure::config(format!("schema id {} does not fit in 4 bytes", found.id))
                    .coded(LogCode::SchemaUnsupported)
            }
            // Like a topic, it often appears after the first event, and waiting loses nothing.
            Ok(None) => Failure::retriable(
                "subject or version not found; register the schema, enable auto-registration, or grant the \
                 converter's user permission to read the subject",
            )
            .coded(LogCode::SchemaMissing),
            Err(failure) => failure,
        };
        Err(self.named(failure.within(&format!("subject {:?}", subject.name))))
    }

    /// The schema that a record was written with.
    pub(super) async fn for_reading(
        &mut self,
        id: SchemaId,
        subject: Option<String>,
    ) -> Result<Schema, Failure> {
        let failure = match self.load(Location::Id(id, subject.clone())).await {
            Ok(Some(found)) => match self.verify_id(id, subject, &found.schema).await {
                Ok(()) => return Ok(found.schema),
                Err(failure) => failure,
            },
            // Karapace also answers a missing permission with 404.
            Ok(None) => Failure::poison(
                "schema not found; check the registry URL, the framing, and that the converter's user has \
                 permission to read the schema's subject",
            ),
            Err(failure) => failure,
        };
        let place = match id {
            // Read with the wrong framing, a larger number holds bytes of the payload.
            SchemaId::Number(_, id) if id > u64::from(u32::MAX) => {
                "schema id above 32 bits".to_owned()
            }
            SchemaId::Number(_, id) => format!("schema id {id}"),
            SchemaId::Guid(guid) => format!("schema {guid}"),
        };
        Err(self.named(failure.within(&place)))
    }

    /// Fails if `id` has named another schema, unless the registry still returns that one for its
    /// subject: Confluent's contexts each have their own ids.
    async fn verify_id(
        &mut self,
        id: SchemaId,
        subject: Option<String>,
        schema: &Schema,
    ) -> Result<(), Failure> {
        let fingerprint = schema.fingerprint();
        for earlier in ids::others(&self.options.registry, id, fingerprint) {
            let current = self.load(Location::Id(id, earlier.subject)).await?;
            if current.is_none_or(|it| it.schema.fingerprint() != earlier.fingerprint) {
                return Err(Failure::config("the id named another schema before")
                    .coded(LogCode::SchemaIdReused)
                    .caused_by(ReusedId));
            }
        }
        ids::remember(
            &self.options.registry,
            id,
            Sighting {
                fingerprint,
                subject,
            },
        );
        Ok(())
    }

    fn by_id(&self, id: u64, subject: &Subject) -> Location {
        let id = SchemaId::Number(self.options.framing.id, id);
        Location::Id(id, Some(subject.name.clone()))
    }

    fn named(&self, failure: Failure) -> Failure {
        failure.within(&format!(
            "schema registry ({})",
            self.options.registry.property
        ))
    }

    async fn select(
        &mut self,
        subject: &Subject,
        derived: &str,
        scrubbed: &[String],
    ) -> Result<Option<Registered>, Failure> {
        let respelled;
        let (subject, derived) = match scrubbed {
            [] => (subject, derived),
            _ => {
                respelled =
                    Box::pin(spelling::as_registered(self, subject, derived, scrubbed)).await?;
                (&respelled.0, respelled.1.as_str())
            }
        };
        let location = match &self.options.selection {
            SchemaSelection::Register | SchemaSelection::Lookup => {
                return self.by_content(subject, derived).await;
            }
            SchemaSelection::Latest { .. } => Location::Version(subject.clone(), None),
            SchemaSelection::Version(version) => {
                Location::Version(subject.clone(), Some(version.clone()))
            }
            SchemaSelection::Id(id) => self.by_id(*id, subject),
        };
        let found = self.load(location).await?;
        if let Some(found) = &found {
            let checked = found.schema.check_unambiguous();
            checked.map_err(|error| Failure::poison(error.to_string()))?;
        }
        Ok(found)
    }

    async fn by_content(
        &mut self,
        subject: &Subject,
        text: &str,
    ) -> Result<Option<Registered>, Failure> {
        let schema = parse(text, &[])?;
        if let Some(id) = self.id_of(subject, text).await? {
            return self.matched(id, subject, schema).await;
        }
        if let Some(patience) = self.dry_run {
            let since = Instant::now();
            while since.elapsed() < patience {
                tokio::time::sleep(POLL).await;
                if let Some(id) = self.id_of(subject, text).await? {
                    return self.matched(id, subject, schema).await;
                }
            }
            // The other connector writes different schemas, so waiting again would only stall.
            self.dry_run = Some(Duration::ZERO);
            return Err(Failure::poison(
                "the schema is not registered yet; the connector would register it",
            )
            .coded(LogCode::SchemaMissing));
        }
        if self.options.selection == SchemaSelection::Register {
            return Err(unexpected());
        }
        // Apicurio reports a missing subject and a missing schema alike.
        if self
            .fetch(&Location::Version(subject.clone(), None))
            .await?
            .is_none()
        {
            return Ok(None);
        }
        // The subject may have appeared between the two requests.
        match self.id_of(subject, text).await? {
            Some(id) => self.matched(id, subject, schema).await,
            None => Err(Failure::poison(
                "the event's schema is not registered; register it, or enable auto-registration",
            )),
        }
    }

    /// Apicurio's canonical form sorts fields, so a match may have another field order than `ours`.
    async fn matched(
        &mut self,
        id: u64,
        subject: &Subject,
        ours: Schema,
    ) -> Result<Option<Registered>, Failure> {
        let options = &self.options;
        let canonical =
            options.api != RegistryApi::Confluent && options.selection == SchemaSelection::Lookup;
        if canonical || options.normalize {
            return self.load(self.by_id(id, subject)).await;
        }
        Ok(Some(Registered { id, schema: ours }))
    }

    /// Fetches a schema with everything it references.
    async fn load(&mut self, location: Location) -> Result<Option<Registered>, Failure> {
        let Some(Document {
            id,
            text,
            mut references,
        }) = self.fetch(&location).await?
        else {
            return Ok(None);
        };
        let mut texts = Vec::new();
        while let Some(next) = references.get(texts.len()) {
            if references.len() > MAX_REFERENCES {
                return Err(Failure::poison(format!(
                    "the schema has more than {MAX_REFERENCES} references"
                )));
            }
            let document = self.fetch(next).await?;
            let mut document =
                document.ok_or_else(|| Failure::poison("a referenced schema was not found"))?;
            document
                .references
                .retain(|further| !references.contains(further));
            references.append(&mut document.references);
            texts.push(document.text);
        }
        texts.reverse();
        Ok(Some(Registered {
            id,
            schema: parse(&text, &texts)?,
        }))
    }

    async fn id_of(&mut self, subject: &Subject, text: &str) -> Result<Option<u64>, Failure> {
        match self.options.api {
            RegistryApi::Confluent => {
                confluent::id_of(&mut self.transport, &self.options, subject, text).await
            }
            _ => apicurio::id_of(&mut self.transport, &self.options, subject, text).await,
        }
    }

    /// The version numbers of a subject, in ascending order. Only Confluent's converter scrubs names.
    pub(super) async fn versions(&mut self, subject: &Subject) -> Result<Vec<u64>, Failure> {
        confluent::versions(&mut self.transport, subject).await
    }

    pub(super) async fn fetch(&mut self, location: &Location) -> Result<Option<Document>, Failure> {
        match self.options.api {
            RegistryApi::Confluent => confluent::fetch(&mut self.transport, location).await,
            _ => apicurio::fetch(&mut self.transport, &self.options, location).await,
        }
    }
}

fn parse(text: &str, references: &[String]) -> Result<Schema, Failure> {
    Schema::parse(text, references).map_err(|error| Failure::poison(error.to_string()))
}
